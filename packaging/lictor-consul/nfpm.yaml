# The .deb and the .rpm that stand in for Consul's. ../nfpm.yaml explains the variables.
#
# The package owns nothing in /etc/consul.d and /opt/consul. So dpkg and rpm never replace, delete or ask about a file there
# on its behalf, and Consul's package finds its files as it has left them.
name: lictor-consul
version: ${VERSION}
arch: ${ARCH}
section: net
maintainer: ${MAINTAINER}
description: |-
  Lictor with the names and paths of Consul's package
  A cluster agent with encrypted and authenticated traffic. It replaces the
  package consul, and keeps its configuration and its data.
license: Apache-2.0
conflicts: [consul, lictor]
rpm:
  buildhost: localhost
  scripts: { posttrans: lictor-consul/posttrans-rpm.sh }
deb:
  triggers: { interest_noawait: [/etc/consul.d] } # runs postinstall.sh after a purge of Consul's package
overrides:
  deb:
    provides: [consul (= 2.0.0)] # what "consul version" says
    depends: [passwd]
    replaces: [consul, lictor] # not for rpm, where an ordinary "dnf upgrade" would then replace them
    scripts: { preinstall: lictor-consul/preinstall-deb.sh }
  rpm:
    provides: [consul = 2.0.0]
    depends: [shadow-utils]
    scripts: { preinstall: lictor-consul/preinstall-rpm.sh }

scripts:
  postinstall: lictor-consul/postinstall.sh
  preremove: lictor-consul/preremove.sh
  postremove: lictor-consul/postremove.sh

contents:
  # consul is the file and lictor the link, because roles run setcap on consul, and setcap refuses links.
  - { src: "${WORK}/lictor", dst: /usr/bin/consul, expand: true, file_info: { mode: 0755 } }
  - { src: consul, dst: /usr/bin/lictor, type: symlink }
  - { src: lictor.1.gz, dst: /usr/share/man/man1/consul.1.gz, type: symlink }
  - { src: lictor-consul/consul.service, dst: /usr/lib/systemd/system/consul.service, file_info: { mode: 0644 } }
  - { dst: /usr/share/doc/lictor-consul, type: dir }
  - { dst: /usr/share/lictor-consul, type: dir }
  - { src: lictor-consul/consul.hcl, dst: /usr/share/lictor-consul/consul.hcl, file_info: { mode: 0644 } }
  - { src: lictor-consul/needrestart.conf, dst: /etc/needrestart/conf.d/lictor-consul.conf, type: config, packager: deb, file_info: { mode: 0644 } }
  - { src: lictor-consul/lintian-overrides, dst: /usr/share/lintian/overrides/lictor-consul, packager: deb, file_info: { mode: 0644 } }
