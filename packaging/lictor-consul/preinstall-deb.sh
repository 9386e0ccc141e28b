#!/bin/sh
# A later "apt purge consul" would delete the configuration of the running agent. dpkg does not purge a diverted file.
# The files stay where they are, and postremove.sh ends the diversion.
set -e
for file in /etc/consul.d/consul.hcl /etc/consul.d/consul.env; do
	if [ -z "$(dpkg-divert --listpackage "$file")" ]; then
		dpkg-divert --quiet --package lictor-consul --no-rename --add "$file"
	fi
done
