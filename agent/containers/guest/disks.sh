# The root file system and the mounts; part of init.

# In the last sector of a disk while it is being formatted.
FORMATTING='novacron is formatting this disk'

# Usage: find_disk ATTRIBUTE VALUE
find_disk() {
    for disk in $(ls /sys/block); do
        found=
        read -r found <"/sys/block/$disk/$1"
        [ "$found" != "$2" ] || { echo "/dev/$disk"; return; }
    done 2>/dev/null
    return 1
}

# The root disk has the image, and then a partition for all writes, which each start formats.
mount_root() {
    mkdir /image /scratch /new
    mount -t squashfs -o ro "${root_disk}1" /image || fail "the image cannot be mounted"
    # For UUIDs of its own, mke2fs would sleep for seconds if the kernel has no entropy yet.
    read -r uuid </proc/sys/kernel/random/uuid
    read -r hash_seed </proc/sys/kernel/random/uuid
    /sbin/mke2fs -q -F -t ext4 -m 0 -O ^has_journal,^resize_inode,sparse_super2 -U "$uuid" \
        -E "lazy_itable_init,num_backup_sb=0,hash_seed=$hash_seed" "${root_disk}2" \
        </dev/null >/dev/null &&
        mount -t ext4 -o noinit_itable "${root_disk}2" /scratch &&
        mkdir /scratch/upper /scratch/work &&
        mount -t overlay -o lowerdir=/image,upperdir=/scratch/upper,workdir=/scratch/work \
            -o redirect_dir=on overlay /new || fail "the root disk has no space for writes"
    for path in dev proc sys etc; do
        [ -d /new/$path ] && [ ! -L /new/$path ] || { rm -f /new/$path; mkdir /new/$path; }
    done
    [ -e /new/tmp ] || [ -L /new/tmp ] || mkdir -m 1777 /new/tmp
    mkdir /dev/pts /dev/shm
    mount -t devpts -o ptmxmode=666,gid=5 devpts /dev/pts
    mount -t tmpfs shm /dev/shm
    mount -t cgroup2 cgroup /sys/fs/cgroup
    ln -s /proc/self/fd /dev/fd
    ln -s fd/0 /dev/stdin
    ln -s fd/1 /dev/stdout
    ln -s fd/2 /dev/stderr
    for path in dev proc sys; do mount --rbind /$path /new/$path; done
}

# Usage: is_zero DEVICE BYTES. A read error is not zero.
is_zero() {
    /usr/bin/cmp -s -n "$2" "$1" /dev/zero
}

is_marked() {
    [ "$(dd if="$device" skip=$((sectors - 1)) count=1 status=none | tr -d '\0')" = "$FORMATTING" ]
}

mark() {
    printf '%s\0' "$1" | dd of="$device" seek=$((sectors - 1)) conv=sync,fsync,notrunc status=none
}

# Only the agent knows that it has just created a disk. Any other one is read to its end.
is_blank() {
    is_zero "$device" 4194304 || return
    [ "$age" = new ] && return
    say "checking that disk $name was never written"
    is_zero "$device" $((sectors * 512))
}

# mke2fs writes the superblock last. So with the mark and without one, a format was interrupted.
format_if_unused() {
    is_zero "$device" 2048 || return 0
    is_marked || is_blank || return 0
    say "formatting disk $name for $path"
    mark "$FORMATTING" && /sbin/mke2fs -q -F -t ext4 -b 4096 -m 0 -d "$target" \
        -E lazy_itable_init,lazy_journal_init,nodiscard "$device" $((sectors / 8 - 256)) \
        </dev/null >/dev/null || fail "disk $name cannot be formatted with the files of $path"
}

# A path that the image lacks belongs to the program's user.
mount_data() {
    while read -r name age path <&3; do
        device=$(find_disk serial "$name") || fail "the VM has no disk $name for $path"
        read -r sectors <"/sys/block/${device#/dev/}/size"
        inside test -d "$path" || { inside mkdir -p "$path" && inside chown "$uid:$gid" "$path"; } ||
            fail "$path is no directory in the image"
        target=/new$(inside realpath "$path") place=/mounts/$name
        format_if_unused
        mkdir "$place"
        mount -t ext4 "$device" "$place" ||
            fail "disk $name has data, but no ext4 file system that can be mounted; it is unchanged"
        if is_marked; then
            rmdir "$place/lost+found" 2>/dev/null # Databases want an empty directory.
            chown "$(stat -c %u:%g "$target")" "$place" && chmod "$(stat -c %a "$target")" "$place" &&
                sync && mark '' || fail "disk $name cannot be written"
        else
            /sbin/resize2fs "$device" >/dev/null 2>&1
        fi
        mount --move "$place" "$target" || fail "disk $name cannot be mounted at $path"
        rmdir "$place"
        ln -s "$target" "$place"
        mounted="$name $mounted"
    done 3</settings/mount
}

# Returns the space of deleted files to the pool. After its first trim, ext4 skips the block groups
# in which nothing was freed. Extents below a cluster of qcow2 would free nothing.
keep_trimmed() {
    # A file system cannot be unmounted during its trim.
    trap 'kill -KILL $!; wait; exit' TERM
    sleep 60 &
    while :; do
        wait
        for path in $mounted; do
            fstrim -m 65536 "/mounts/$path" &
            wait
        done
        fstrim -m 65536 /scratch &
        wait
        sleep 300 &
    done
}
