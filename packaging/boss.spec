# The RPM packages. packaging/dist defines boss_files, boss_version and boss_release. The scriptlets do
# what those in packaging/deb do.

# CRIU's private libraries must neither satisfy nor add dependencies.
%global __provides_exclude_from ^/usr/libexec/boss/
%global __requires_exclude_from ^/usr/(libexec/boss|share)/
# The files are packaged as they are, without stripping.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _buildhost localhost

%define reload_units() [ ! -d /run/systemd/system ] || systemctl daemon-reload || :
%define stop_on_removal() [ "$1" != 0 ] || bossctl cluster down %1 || echo "warning: boss-%1 may still run" >&2
%define restart_on_upgrade() %{expand:
if [ "$1" != 0 ] && [ -d /run/systemd/system ]; then
    systemctl try-restart boss-%1.service || :
elif [ "$1" != 0 ] && [ -e /etc/boss/%1.toml ]; then
    echo "To run the new boss-%1: bossctl cluster up --restart"
fi}

Name: bossctl
Version: %{boss_version}
Release: %{boss_release}
Summary: Boss sandbox orchestrator - command line
License: MIT OR Apache-2.0
Recommends: ca-certificates

%description
bossctl creates and manages Boss clusters, and runs containers, microVMs and
WebAssembly modules on them. This package includes the manual.

%install
mkdir -p "%{buildroot}"
cp -al "%{boss_files}/usr" "%{buildroot}/"

%files
/usr/bin/bossctl
/usr/lib/systemd/system/boss-backup.*
/usr/share/bash-completion/completions/bossctl
/usr/share/fish/vendor_completions.d/bossctl.fish
/usr/share/zsh/site-functions/_bossctl
/usr/share/doc/bossctl
/usr/share/man/man1/bossctl*

%package -n boss-server
Summary: Boss sandbox orchestrator - control plane server
Requires: bossctl, findutils
Requires(pre): shadow-utils
Requires(preun): bossctl

%description -n boss-server
boss-server stores a cluster's objects with Raft, serves its API and schedules
its pods. "bossctl cluster up" configures and starts it.

%pre -n boss-server
getent group boss >/dev/null || groupadd --system boss
getent passwd boss >/dev/null ||
    useradd --system --gid boss --home-dir /var/lib/boss/server --shell /usr/sbin/nologin --comment 'Boss server' boss

%post -n boss-server
%reload_units

%preun -n boss-server
%stop_on_removal server

%postun -n boss-server
%reload_units
%restart_on_upgrade server

%files -n boss-server
/usr/bin/boss-server
/usr/lib/systemd/system/boss-server.service*
/usr/share/doc/boss-server
/usr/share/man/man1/boss-server*

%package -n boss-node
Summary: Boss sandbox orchestrator - node agent
License: (MIT OR Apache-2.0) AND LGPL-2.1-or-later AND GPL-2.0-only AND LicenseRef-CRIU-libraries
Requires: bossctl, ca-certificates, gzip, nftables, tar
Requires(preun): bossctl, nftables
Provides: bundled(criu)

%description -n boss-node
boss-node runs the pods of one machine. "bossctl cluster up" configures and
starts it. This package includes CRIU and its libraries; for their licenses and
source, see /usr/libexec/boss/criu/README.

%post -n boss-node
%reload_units

%preun -n boss-node
%stop_on_removal node

%postun -n boss-node
%reload_units
%restart_on_upgrade node

%files -n boss-node
/usr/bin/boss-guest
/usr/bin/boss-local-nodes
/usr/bin/boss-node
/usr/bin/boss-vm-setup
/usr/bin/boss-wasm
/usr/lib/systemd/system/boss-node.service
/usr/libexec/boss
/usr/share/doc/boss-node
/usr/share/man/man1/boss-node*
