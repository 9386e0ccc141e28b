#!/bin/sh
# Files in the .rpm belong to the user lictor, so the user must exist before they are unpacked.
set -e
getent group lictor >/dev/null || groupadd --system lictor
getent passwd lictor >/dev/null || useradd --system --gid lictor --home-dir /var/lib/lictor \
	--no-create-home --shell /usr/sbin/nologin lictor
