#!/bin/sh
# Puts back the files that preinstall-rpm.sh has kept.
set -e
for file in /etc/consul.d/consul.hcl /etc/consul.d/consul.env; do
	if [ -e "$file.lictor-kept" ] && [ ! -e "$file" ]; then
		mv "$file.lictor-kept" "$file"
		echo "lictor-consul: $file is in its place, unchanged"
		if [ "$file.rpmsave" -ef "$file" ]; then
			rm "$file.rpmsave"
		fi
	fi
	rm -f "$file.lictor-kept"
done
