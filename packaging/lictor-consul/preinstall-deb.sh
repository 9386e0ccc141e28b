#!/bin/sh
# A later "apt purge consul" would delete the configuration of the running agent. dpkg does not purge a diverted file.
# The files stay where they are, and postremove.sh ends the diversion. A file of another package is left alone.
set -e
for file in /etc/consul.d/consul.hcl /etc/consul.d/consul.env; do
	if dpkg-query --search "$file" 2>/dev/null | grep -qxF "consul: $file" && [ -z "$(dpkg-divert --listpackage "$file")" ]; then
		dpkg-divert --quiet --package lictor-consul --no-rename --add "$file"
	fi
done
