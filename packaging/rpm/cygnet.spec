# Packs the files that scripts/package/rpm.sh has staged; that script defines the macros that begin with cygnet_.
# The program is stripped already, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# The examples' scripts are documentation, and add no dependencies.
%global __requires_exclude_from ^/usr/share/doc/

Name: %{cygnet_name}
Version: %{cygnet_version}
Release: 1
Summary: High-availability HTTP, TLS, TCP and UDP load balancer, with %{cygnet_library}
License: MIT OR Apache-2.0
Conflicts: %{cygnet_other}
Requires: ca-certificates
Requires(post,preun,postun): systemd

%description
Balances HTTP, TLS, TCP and UDP, holds the virtual address of a pair by VRRP or
CARP, and moves it without breaking a connection; both nodes share configuration,
sticky clients and server health.

%package -n cygnet-pen
Summary: Cygnet in the place of the load balancer pen
Requires: (cygnet = %{version} or cygnet-aws-lc = %{version})
Requires(post): systemd
Conflicts: pen

%description -n cygnet-pen
The programs pen and penctl, with their options, commands and answers, by Cygnet.

%install
cp -a "%{cygnet_stage}/main/." "%{cygnet_stage}/pen/." "%{buildroot}/"

%post
systemd-sysusers cygnet.conf
if [ ! -e /etc/cygnet/node.toml ] && [ ! -e /var/lib/cygnet ]; then cat /usr/share/cygnet/next-steps; fi

%posttrans
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # The settings of the administrator count more. A container may not change them.
    /usr/lib/systemd/systemd-sysctl --prefix=/net/ipv4/tcp_tw_reuse 2>/dev/null || true
    # Never a restart, which would cost connections and may move the address.
    if systemctl --quiet is-active cygnet.service && ! systemctl reload cygnet.service; then
        echo "cygnet: the reload has failed, so the new program or an edit is not in use; 'journalctl -u cygnet' says why, and what to do" >&2
    fi
fi

%preun
# Not in an upgrade, and not if the package with the other TLS library has just taken this one's place.
if [ "$1" -eq 0 ] && [ "$(cat /usr/share/cygnet/package)" = %{name} ]; then
    if [ -d /run/systemd/system ]; then systemctl --quiet disable --now cygnet.service || true; fi
    # The rules of kernel forwarding outlive the process, and would take the clients of the next balancer.
    cygnet forward clean || echo "cygnet: rules may be left in the kernel: see 'nft list tables'" >&2
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%post -n cygnet-pen
systemd-sysusers cygnet-pen.conf
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi

%files
/usr/bin/cygnet
/usr/lib/sysctl.d/50-cygnet.conf
/usr/lib/systemd/system/cygnet.service
/usr/lib/sysusers.d/cygnet.conf
/usr/share/bash-completion/completions/cygnet
/usr/share/fish/vendor_completions.d/cygnet.fish
/usr/share/zsh/site-functions/_cygnet
/usr/share/cygnet
%doc /usr/share/doc/cygnet
%doc /usr/share/man/man?/cygnet*
%dir /etc/cygnet
%config /etc/cygnet/node.toml.example
%config(noreplace) /etc/fail2ban/filter.d/cygnet.conf
%config(noreplace) /etc/fail2ban/action.d/cygnet.conf
%config(noreplace) /etc/logrotate.d/cygnet
%config(noreplace) /etc/needrestart/restart.d/cygnet.service

%files -n cygnet-pen
/usr/bin/pen
/usr/bin/penctl
/usr/lib/systemd/system/pen@.service
/usr/lib/sysusers.d/cygnet-pen.conf
%doc /usr/share/doc/cygnet-pen
%doc /usr/share/man/man1/pen*
