# The tarball's installer. Packaging appends this file to lifecycle.sh.
fail() { say "$*"; exit 1; }
files=/usr/share/spanmq/files

copy_files() {
  usr/bin/spanmq version >/dev/null ||
    fail "usr/bin/spanmq does not run here; use the tarball for $(uname -m)"
  new=$(find usr -type f | sed 's|^|/|')
  for file in $new; do
    if [ -x ".$file" ]; then mode=755; else mode=644; fi
    # Copy and then rename, so that a full disk leaves the old binary intact.
    install -D -m $mode ".$file" "$file.new"
    mv "$file.new" "$file"
  done
  [ ! -e $files ] || grep -vxF "$new" $files | xargs rm -f
  echo "$new" >$files
}

remove() {
  before_removal
  xargs rm -f $files <$files
  after_removal
}

case ${1:-install} in
  install | remove | purge) ;;
  *) say "usage: $0 [install | remove | purge]"; exit 2 ;;
esac
[ "$(id -u)" = 0 ] || fail "run this as root; usr/bin/spanmq also works without being installed"
if { dpkg -S /usr/bin/spanmq || rpm -q spanmq; } >/dev/null 2>&1; then
  fail "/usr/bin/spanmq belongs to a package; upgrade or remove it with the package manager"
fi
cd "$(dirname "$0")"

if [ "${1:-install}" = install ]; then
  copy_files
  configure
elif [ -e $files ]; then
  remove
elif [ -e /usr/bin/spanmq ]; then
  fail "/usr/bin/spanmq was installed by hand; stop the node and delete that file first"
fi
if [ "${1:-}" = purge ]; then purge; fi
