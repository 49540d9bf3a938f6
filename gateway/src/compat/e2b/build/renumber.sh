# Gives each user and group above 65535 a free lower ID, because a sandbox's user namespace has no higher ones.
set -e
for program in cut find grep sed sort stat; do command -v "$program" >/dev/null || exit 0; done
owners=$(find / -xdev -exec stat -c %u:%g {} + 2>/dev/null | sort -u)

# usage: renumber user|group DATABASE FIELD_OF_OWNERS PROGRAM
renumber() {
    used=$({ cut -d: -f3 "$2"; echo "$owners" | cut -d: -f"$3"; } | sort -un)
    new=60000
    for old in $used; do
        [ "$old" -gt 65535 ] || continue
        new=$((new - 1))
        while echo "$used" | grep -qx "$new"; do new=$((new - 1)); done
        echo "$1 $old becomes $new"
        # A change of ownership clears the setuid and setgid bits.
        find / -xdev "-$1" "$old" -type f \( -perm -4000 -o -perm -2000 \) \
            -exec sh -c 'mode=$(stat -c %a "$3"); "$@"; chmod "$mode" "$3"' - "$4" "$new" {} \;
        find / -xdev "-$1" "$old" -exec "$4" -h "$new" {} +
        sed -i -E "s/^(([^:]*:){2})$old:/\1$new:/" "$2"
        [ "$1" = user ] || sed -i -E "s/^(([^:]*:){3})$old:/\1$new:/" /etc/passwd
    done
}

renumber user /etc/passwd 1 chown
renumber group /etc/group 2 chgrp
