# The .deb and the .rpm of lictor. The program in this folder adds the files of shared.yaml. It sets NAME, VERSION, ARCH,
# MAINTAINER and WORK, the folder with the generated files.
name: lictor
version: ${VERSION}
arch: ${ARCH}
section: net
maintainer: ${MAINTAINER}
description: |-
  Cluster agent with encrypted and authenticated traffic
  Knows which machines and services of a cluster are healthy, and stores shared
  configuration. It is a drop-in replacement for Consul.
license: Apache-2.0
rpm:
  buildhost: localhost # by default the name of the machine, which changes the bytes
# The first script creates a user before the files are unpacked. These packages have the commands.
deb:
  predepends: [passwd]
overrides:
  deb:
    scripts: { preremove: scripts/preremove-deb.sh }
  rpm:
    depends: [shadow-utils]
    scripts: { preremove: scripts/preremove-rpm.sh }

scripts:
  preinstall: scripts/preinstall.sh
  postinstall: scripts/postinstall.sh
  postremove: scripts/postremove.sh

contents:
  - { src: "${WORK}/lictor", dst: /usr/bin/lictor, expand: true, file_info: { mode: 0755 } }
  - { src: files/lictor.service, dst: /usr/lib/systemd/system/lictor.service, file_info: { mode: 0644 } }
  - { dst: /etc/lictor.d, type: dir, packager: rpm, file_info: { mode: 0750, group: lictor } }
  - { src: files/lictor.hcl, dst: /etc/lictor.d/lictor.hcl, type: config|noreplace, packager: rpm, file_info: { mode: 0640, group: lictor } }
  - { dst: /var/lib/lictor, type: dir, packager: rpm, file_info: { mode: 0700, owner: lictor, group: lictor } }
  - { dst: /var/lib/lictor-backups, type: dir, packager: rpm, file_info: { mode: 0700, owner: lictor, group: lictor } }
  # postinstall.sh gives these three, and /etc/lictor.d, the modes and owners that they have in the .rpm.
  - { src: files/lictor.hcl, dst: /etc/lictor.d/lictor.hcl, type: config|noreplace, packager: deb, file_info: { mode: 0644 } }
  - { dst: /var/lib/lictor, type: dir, packager: deb, file_info: { mode: 0755 } }
  - { dst: /var/lib/lictor-backups, type: dir, packager: deb, file_info: { mode: 0755 } }
  - { src: files/lintian-overrides, dst: /usr/share/lintian/overrides/lictor, packager: deb, file_info: { mode: 0644 } }
