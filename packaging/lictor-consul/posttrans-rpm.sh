#!/bin/sh
# Undoes what the removal of Consul's package has done: puts back the files that preinstall-rpm.sh has kept, and the user and the
# state of the unit that postinstall.sh has saved.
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

saved=/var/lib/rpm-state/lictor-consul
[ -d $saved ] || exit 0 # an upgrade
if [ "$(cat $saved/unit)" = enabled ]; then
	systemctl enable consul.service || echo "lictor-consul: no agent starts at the next boot, until you run: systemctl enable consul" >&2
fi
getent group consul >/dev/null || groupadd --system --gid "$(cut -d: -f3 $saved/group)" consul
if ! getent passwd consul >/dev/null; then
	IFS=: read -r _ _ uid gid comment home shell <$saved/passwd
	useradd --system --uid "$uid" --gid "$gid" --groups "$(cat $saved/groups)" --comment "$comment" --home-dir "$home" \
		--no-create-home --shell "$shell" consul
fi
rm -r $saved
