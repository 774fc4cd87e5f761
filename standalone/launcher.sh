#!/bin/sh
# DFS @VERSION@ for Linux on x86-64: all that it runs, Python too, is in an archive behind this script. The first start
# unpacks it, below $XDG_CACHE_HOME where that is set, else below /var/cache for root and ~/.cache for others, who take
# what root has unpacked. Each start becomes the program that lies there. `dfs --licenses` shows what it is made of.
PATH=${PATH:-/usr/sbin:/usr/bin:/sbin:/bin} # mount(8) may give its helpers none
export PATH
dfs_build=@BUILD@
dfs_user=$(id -u)

dfs_fail() {
    echo "dfs: $*" >&2
    exit 1
}

# Whether nobody but root and this user can change the folder $1, or put another one in its place.
dfs_is_safe() (
    path=$(cd -P -- "$1" 2>/dev/null && pwd -P) || exit 1
    set -- /
    while [ -n "${path%/}" ]; do
        set -- "$@" "$path"
        path=${path%/*}
    done
    { ls -ldn -- "$@" || echo "? ? nobody"; } | while read -r mode _ owner _; do
        case $owner in
            0 | "$dfs_user") ;;
            *) exit 1 ;;
        esac
        case $mode in
            ?????????[tT]*) ;; # as in /tmp, only the owner of what lies in it can replace that
            ?????w* | ????????w*) exit 1 ;;
        esac
    done
)

# Whole or not at all: it gets its name when all of it is on the disk. Of two that unpack at once, one is dropped.
dfs_unpack() (
    umask "$([ "$dfs_user" = 0 ] && echo 022 || echo 077)"
    mkdir -p -- "$dfs_cache" || exit 1
    dfs_is_safe "$dfs_cache" || exit 0 # which is said below, as of one that is unpacked
    new=$(mktemp -d -- "$dfs_cache/new-XXXXXX") || exit 1
    trap 'rm -rf -- "$new"' EXIT
    trap 'exit 1' HUP INT TERM
    tail -n +@LINES@ -- "$0" | gzip -dc | tar -C "$new" -xof - || exit 1
    chmod "$([ "$dfs_user" = 0 ] && echo 755 || echo 700)" -- "$new" && sync -f -- "$new" || exit 1
    mv -T -- "$new" "$dfs_cache/$dfs_build" 2>/dev/null || [ -x "$dfs_cache/$dfs_build/dfs" ]
)

if [ -n "$XDG_CACHE_HOME" ]; then
    dfs_cache=$XDG_CACHE_HOME/dfs
elif [ "$dfs_user" = 0 ] || [ -x "/var/cache/dfs/$dfs_build/dfs" ]; then
    dfs_cache=/var/cache/dfs
else
    dfs_cache=$HOME/.cache/dfs
fi
if [ ! -x "$dfs_cache/$dfs_build/dfs" ]; then
    [ "$(tail -n +@LINES@ -- "$0" | sha256sum)" = "@DIGEST@  -" ] || dfs_fail "$0 is damaged: get it anew"
    dfs_unpack || dfs_fail "cannot unpack into $dfs_cache: set XDG_CACHE_HOME to a folder with 60 MB of room"
fi
dfs_is_safe "$dfs_cache/$dfs_build" ||
    dfs_fail "$dfs_cache: others could change it, or a folder above it; set XDG_CACHE_HOME to a folder of your own"
case ${0##*/} in
    mount.*) set -- --mount-helper "$@" ;; # a link of this name is what mount(8) calls
    umount.*) set -- --umount-helper "$@" ;;
esac
exec "$dfs_cache/$dfs_build/dfs" "$@"
