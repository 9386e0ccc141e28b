#!/usr/bin/env bash
# Writes consul.deb and consul.rpm to the current folder, with the program in the argument. They do what Consul's packages do
# (see also its public issues 8644, 12147 and 16861): a removal disables the unit and stops the agent. A purge of the .deb and a
# removal of the .rpm delete the user.
set -euo pipefail

install -D "$1" tree/usr/bin/consul
mkdir -p tree/{DEBIAN,etc/consul.d,usr/lib/systemd/system}
echo 'data_dir = "/opt/consul"' >tree/etc/consul.d/consul.hcl
: >tree/etc/consul.d/consul.env
printf '[Service]\nUser=consul\nGroup=consul\nExecStart=/usr/bin/consul agent -config-dir=/etc/consul.d/\n%b' \
	'[Install]\nWantedBy=multi-user.target\n' >tree/usr/lib/systemd/system/consul.service

# The user's number is not the one that useradd would choose again.
postinst='id consul || useradd --system --user-group --uid 432 consul
mkdir -p /opt/consul && chown -R consul: /opt/consul /etc/consul.d && systemctl daemon-reload'
prerm='case $1 in remove | 0) systemctl disable --no-reload consul; systemctl stop consul ;; esac'
postrm='case $1 in purge | 0) userdel consul || true ;; upgrade | 1) systemctl try-restart consul ;; *) systemctl daemon-reload ;; esac'

for script in postinst prerm postrm; do
	printf '#!/bin/sh\n%s\n' "${!script}" | install /dev/stdin tree/DEBIAN/$script
done
printf 'Package: consul\nVersion: 1.7.3\nArchitecture: all\nMaintainer: test\nDescription: test\n' >tree/DEBIAN/control
printf '%s\n' /etc/consul.d/consul.{hcl,env} >tree/DEBIAN/conffiles
dpkg-deb -Znone --build tree consul.deb
rm -r tree/DEBIAN

cat >consul.spec <<END
Name: consul
Version: 1.7.3
Release: 1
Summary: test
License: MPL-2.0
AutoReqProv: no
%description
%post
$postinst
%preun
$prerm
%postun
$postrm
%files
/usr/bin/consul
/usr/lib/systemd/system/consul.service
%config(noreplace) /etc/consul.d/*
END
# On Debian, no .rpm provides the programs that the scripts need. base.rpm says that it does.
printf 'Name: base\nVersion: 1\nRelease: 1\nSummary: test\nLicense: none\nProvides: /bin/sh shadow-utils\n%%description\n%%files\n' >base.spec
for name in consul base; do
	rpmbuild -bb --buildroot "$PWD/tree" -D "_rpmdir $PWD" -D "_rpmfilename $name.rpm" -D '_binary_payload w0.ufdio' \
		-D '_build_id_links none' $name.spec
	rm -rf tree
done
