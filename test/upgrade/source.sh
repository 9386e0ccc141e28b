#!/bin/sh
# Unpacks the source of an older commit into an empty folder, ready to be built. Call it at the top of a clone.
#
#	test/upgrade/source.sh COMMIT FOLDER
set -eu
commit=$1 folder=$2 go=${GO:-go}

if ! git cat-file -e "$commit^{commit}"; then
	echo "This clone lacks the commit $commit. Fetch the history: git fetch --unshallow" >&2
	exit 1
fi
git archive "$commit" | tar -x -C "$folder"
cd "$folder"

# Some releases name Raft 1.8.0, which is not approved for this project. Our go.mod says why Raft 1.7.3 needs the replace line.
if grep -qF 'github.com/hashicorp/raft v1.8.0' go.mod; then
	"$go" mod edit -require github.com/hashicorp/raft@v1.7.3 -replace github.com/hashicorp/go-metrics=github.com/hashicorp/go-metrics@v0.6.1
	"$go" mod tidy
fi
