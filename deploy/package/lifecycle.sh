#!/bin/sh
# The steps shared by the scripts of the deb, the rpm and the tarball.
set -eu

# A marker file that exists while the package is installed, to distinguish upgrades from installs.
installed=/var/lib/misc/spanmq-installed
own_unit=/etc/systemd/system/spanmq.service

say() { echo "spanmq: $*" >&2; }
booted() { [ -d /run/systemd/system ]; }

# Whether systemd is running and Debian's policy-rc.d allows the given action (start or stop).
may() {
  booted || return 1
  [ -x /usr/sbin/policy-rc.d ] || return 0
  /usr/sbin/policy-rc.d spanmq "$1" || [ $? != 101 ]
}

copy_if_missing() {
  [ ! -e "/etc/spanmq/$1" ] || return 0
  install -m 640 -g spanmq "/usr/share/spanmq/$1" "/etc/spanmq/.$1.new"
  mv "/etc/spanmq/.$1.new" "/etc/spanmq/$1"
}

# Runs the given systemctl action. If the node cannot start, the installation still succeeds.
start_with() {
  may start || return 0
  systemctl reset-failed spanmq 2>/dev/null || true
  systemctl "$1" spanmq || say "installed, but not running; 'journalctl -u spanmq' says why"
}

configure() {
  getent group spanmq >/dev/null || groupadd --system spanmq
  getent passwd spanmq >/dev/null ||
    useradd --system --gid spanmq --home-dir /var/lib/spanmq --shell /usr/sbin/nologin spanmq
  [ -e /var/lib/spanmq ] || install -d -m 700 -o spanmq -g spanmq /var/lib/spanmq
  [ -e /etc/spanmq ] || install -d -m 750 -g spanmq /etc/spanmq
  # Install spanmq.env only with a new configuration: its --init could conflict with an existing
  # one.
  [ -e /etc/spanmq/spanmq.conf ] || copy_if_missing spanmq.env
  copy_if_missing spanmq.conf

  if booted; then systemctl daemon-reload; fi
  if [ -f $own_unit ]; then say "$own_unit overrides the unit of this package"; fi
  if [ -e $installed ] || [ -e $own_unit ]; then
    start_with try-restart
  else
    if command -v systemctl >/dev/null; then systemctl --quiet enable spanmq; fi
    start_with restart
  fi
  install -D -m 644 /dev/null $installed
}

before_removal() {
  if may stop; then systemctl stop spanmq || say "the service could not be stopped"; fi
  rm -f $installed /etc/systemd/system/multi-user.target.wants/spanmq.service
}

after_removal() {
  rmdir /usr/share/spanmq /usr/share/doc/spanmq 2>/dev/null || true
  if booted; then systemctl daemon-reload; fi
}

# Deletes data and configuration. The spanmq user is kept, because it may own files elsewhere.
# Either folder may be a mount point.
purge() {
  for folder in /var/lib/spanmq /etc/spanmq; do
    [ ! -d $folder ] || find $folder/ -xdev -mindepth 1 -delete
    rmdir $folder 2>/dev/null || true
  done
}
