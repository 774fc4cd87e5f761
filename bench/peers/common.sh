# Shared by the scripts that start a file system: moosefs, glusterfs and cephfs.
set -eu
case ${1:-}:${2:+dir} in
up:dir | down:dir) ;;
*) echo "usage: $0 up DIR [REPLICAS] | down DIR" >&2; exit 2 ;;
esac
dir=$(realpath -m "$2") n=${3:-3}
namespace=dfs-bench

# Exit unless these Debian packages are installed.
require() {
  [ "$(dpkg-query -W -f '${db:Status-Status}\n' "$@" 2>/dev/null | grep -cx installed)" = $# ] ||
    { echo "packages are missing; run: apt-get install $*" >&2; exit 1; }
}

# Run a command in a network namespace whose loopback also has 10.77.0.1-9, because some peers refuse 127.0.0.1.
# The mount namespace stays the caller's, so that the FUSE mount is visible outside.
ns() {
  if [ ! -e /run/netns/$namespace ]; then
    ip netns add $namespace
    ip -n $namespace link set lo up
    for host in $(seq 9); do ip -n $namespace addr add "10.77.0.$host/24" dev lo; done
  fi
  nsenter --net=/run/netns/$namespace -- "$@"
}

# Delete the namespace once no peer runs in it.
remove_namespace() {
  for _ in $(seq 10); do
    [ -e /run/netns/$namespace ] || return 0
    if [ -z "$(ip netns pids $namespace)" ]; then ip netns delete $namespace; else sleep 0.3; fi
  done
}
