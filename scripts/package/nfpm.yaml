# The Debian package. scripts/package/build.sh fills the folder TREE and sets the variables.
name: formation
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
section: admin
priority: optional
maintainer: Formation contributors <noreply@formation.example>
homepage: https://github.com/formthefog/formation
license: Apache-2.0
description: |
  peer-to-peer swarm of virtual private servers
  Formation runs an application as replicated virtual machines on machines that
  do not trust each other, without a coordinator. This package has the daemon
  formd, the developer's tool form, and form-guest, which runs in each VM.
depends:
  - libc6 (>= 2.34)
  - ca-certificates
  - e2fsprogs
  - iproute2
  - mmdebstrap
  - mount
  - nftables
  - openssh-client
  - ${QEMU} | formation-witness
  - squashfs-tools
  - uidmap
  - util-linux
# Only suggested: its own recommendations would install a Debian kernel on a machine that has none,
# and the next boot might use that kernel.
suggests:
  - wireguard-tools
contents:
  - src: ${TREE}/
    expand: true
    dst: /
    type: tree
  - src: scripts/package/formd.toml
    dst: /etc/formd/formd.toml
    type: config|noreplace
    file_info:
      mode: 0644
scripts:
  postinstall: scripts/package/postinst
  preremove: scripts/package/prerm
  postremove: scripts/package/postrm
