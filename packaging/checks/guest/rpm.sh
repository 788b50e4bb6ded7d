# The RPM packages, as root on a machine of packaging/checks/machines.sh.
# shellcheck shell=bash source-path=SCRIPTDIR

dnf() { command dnf --assumeyes --releasever=9 "$@"; }
install_package() { dnf install --allowerasing /packages/"$1-$2"-1.*.rpm; }
remove_package() { dnf remove --noautoremove "$1"; }
installed_packages() { dnf repoquery --quiet --installed --queryformat='%{name}' 'cygnet*' | paste -sd' '; }

dnf install /packages/base-system.rpm
# shellcheck source=life-cycle.sh
. /checks/life-cycle.sh
