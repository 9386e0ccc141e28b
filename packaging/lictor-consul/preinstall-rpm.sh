#!/bin/sh
# Later in this transaction, rpm removes Consul's package, and deletes or renames its configuration files. A second name keeps
# each file with its owner and mode, until posttrans-rpm.sh gives it the first name again.
set -e
for file in /etc/consul.d/consul.hcl /etc/consul.d/consul.env; do
	if [ "$1" = 1 ] && [ -e "$file" ]; then
		ln -f "$file" "$file.lictor-kept"
	fi
done
