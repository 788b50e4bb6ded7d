# The Debian packages, as root on a machine of packaging/checks/machines.sh.
# shellcheck shell=bash source-path=SCRIPTDIR

install_package() { DEBIAN_FRONTEND=noninteractive apt-get install -y --reinstall /packages/"$1_$2"_*.deb; }
remove_package() { apt-get remove -y "$1"; }
installed_packages() { dpkg-query --show --showformat='${db:Status-Status} ${Package}\n' | sed -n 's/^installed \(cygnet.*\)/\1/p' | paste -sd' '; }

# shellcheck source=life-cycle.sh
. /checks/life-cycle.sh

: zsh looks where Debian puts completions
install_package cygnet 1
# shellcheck disable=SC2016 # expanded by zsh
zsh -c 'autoload compinit; compinit -D; test "$_comps[cygnet]" = _cygnet'

: where the administrator forbids it, a package leaves the program alone
systemctl start cygnet.service
before=$(main_pid)
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
install_package cygnet 2
test "$(main_pid)" = "$before"
