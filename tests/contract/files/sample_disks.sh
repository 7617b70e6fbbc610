#!/bin/busybox sh
# The init of the guest of sample_disks.py. It runs the function that its argument names.
set -e
export PATH=/tools:/bin PYTHONHOME=/python PYTHONPATH=/python DM_DISABLE_UDEV=1
export LVM_SYSTEM_DIR=/lvm
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
mkdir -p /run/lock /lvm /mnt
sed 's,a|.*|"\, "r,a|^/dev/vd|"\, "r,' /etc/lvm/lvm.conf >/lvm/lvm.conf
for module in $(cat /modules/*.order); do
    [ ! -e "/modules/$module" ] || insmod "/modules/$module" || true
    rm -f "/modules/$module"
done
# Nothing but fsync writes to the disks.
echo 0 >/proc/sys/vm/dirty_writeback_centisecs
echo 720000 >/proc/sys/fs/xfs/xfssyncd_centisecs

# put OFFSET FILE: overwrites bytes with the standard input.
put() { dd of="$2" bs=1 seek="$1" conv=notrunc,fsync status=none; }
# attach NAME MOUNT-ARGUMENTS...
attach() { mkdir -p "/mnt/$1" && point=/mnt/$1 && shift && mount "$@" "$point"; }
attach_ntfs() { mkdir "/mnt/$1" && /bin/ntfs-3g -o compression "$2" "/mnt/$1"; }
# These two take NAME DEVICE MKFS-OPTIONS...
ext4() {
    name=$1 device=$2 && shift 2
    /tools/mke2fs -qF -t ext4 "$@" "$device"
    attach "$name" "$device" -t ext4
}
xfs() {
    name=$1 device=$2 && shift 2
    mkfs.xfs -q "$@" "$device"
    attach "$name" "$device" -t xfs -o nouuid
}
volume() { lvm lvcreate -qq -y -Zn -Wn "$@"; }
# Each file system has this file, which begins with its name.
synced() { { echo "$1"; cat /payload; } >"/mnt/$1/synced" && sync "/mnt/$1/synced"; }
finish() { for name; do synced "$name" && umount "/mnt/$name"; done; }
# reparse FILE HEX TEXT
reparse() {
    data="bytes.fromhex('$2') + b''.join(bytes((it, 0)) for it in b'$3')"
    python -S -c "import os; os.setxattr('$1', 'system.ntfs_reparse_data', $data)"
}

common() {
    ext4 ext4 /dev/vda1 -L 'wurzel ä'
    xfs xfs /dev/vda2
    mkfs.btrfs -q /dev/vda3
    attach btrfs /dev/vda3 -t btrfs -o compress-force=zstd,commit=3600
    btrfs -q subvolume create /mnt/btrfs/tree
    btrfs -q subvolume create /mnt/btrfs/default
    btrfs -q subvolume set-default /mnt/btrfs/default
    mkfs.fat -F 32 /dev/vda4
    attach vfat /dev/vda4 -t vfat -o utf8
    mkntfs -qQC /dev/vda5
    attach_ntfs ntfs /dev/vda5
    mkfs.exfat /dev/vda6
    attach exfat /dev/vda6 -t exfat

    mkswap /dev/vdb1
    printf 'LUKS\272\276\0\1' | put 0 /dev/vdb2
    printf '\353\122\220-FVE-FS-' | put 0 /dev/vdb3
    # Hibernated, and marked as in need of a check.
    mkntfs -qQ /dev/vdb5
    ntfsfix /dev/vdb5
    attach_ntfs unclean /dev/vdb5
    { printf hibr; head -c 8188 /dev/zero; } >/mnt/unclean/hiberfil.sys
    mkdir /mnt/unclean/compact
    touch /mnt/unclean/compact/file
    reparse /mnt/unclean/compact/file 170000801000000001000000020000000100000000000000 ''
    mkdir /mnt/unclean/junction
    reparse /mnt/unclean/junction 030000a02800000000001c001e000000 '\\??\\C:\\compact\0\0'
    # The test tears the index of one directory, and the record of one file.
    mkdir /mnt/unclean/index /mnt/unclean/record
    touch /mnt/unclean/record/torn-record $(seq 20 | sed 's,^,/mnt/unclean/index/torn-index,')
    head -c 65536 /payload >/dev/vdb6
    lvm vgcreate -qq -s 1m my-vg /dev/vdb7 /dev/vdc
    volume -n wide -l 1 my-vg /dev/vdb7
    lvm lvextend -qq -l +15 my-vg/wide /dev/vdc
    volume -n linear -L 16m my-vg /dev/vdc
    lvm lvcreate -qq -y -T my-vg/pool -L 24m -V 64m -n thin /dev/vdc
    for name in wide linear thin; do ext4 $name /dev/mapper/my--vg-$name; done
    mkfs.btrfs -q -d raid0 /dev/vdb8 /dev/vdd
    attach pair /dev/vdb8 -t btrfs -o device=/dev/vdd,commit=3600

    for name in ext4 xfs btrfs vfat ntfs exfat; do
        mkdir -p /mnt/$name/tree/sub
        cd /mnt/$name/tree
        cp /payload 'Grüße 日本.txt'
        : >empty
        echo inner >sub/inner
        case $name in *fat) continue ;; esac
        echo middle | put 3000000 sparse
        truncate -s 8000000 sparse
        case $name in ntfs) continue ;; esac
        echo latin >"$(printf 'caf\351\n')"
        # On Btrfs, the root file system is the subvolume.
        case $name in
        btrfs) mkdir etc usr && ln -s /sub absolute ;;
        *) mkdir ../etc ../usr && ln -s /tree/sub absolute ;;
        esac
        ln -s ../../../../tree/sub/inner relative
        ln -s loop loop
        ln -s /bin/busybox dangling
    done
    # A subvolume that is no root file system.
    mkdir /mnt/btrfs/default/tree
    ln -s /tree /mnt/btrfs/default/link
    sync
    for name in /mnt/*; do synced "${name#/mnt/}"; done
}

# Fails unless the synced files of `common` are only in the journals.
unreplayed() {
    attach ext4 /dev/vda1 -t ext4 -o ro,noload
    attach xfs /dev/vda2 -t xfs -o ro,norecovery
    attach btrfs /dev/vda3 -t btrfs -o ro,rescue=nologreplay,subvolid=5
    for name in ext4 xfs btrfs; do
        ls /mnt/$name
        [ ! -s /mnt/$name/synced ]
    done
}

# group NAME DEVICE...: a volume group with the volume `lv` on its first device.
group() {
    lvm vgcreate -qq -s 1m "$@"
    volume -n lv -L 8m "$1" "$2"
}

# The last disk is not in the backup.
unusual() {
    group twin /dev/vdc1
    ext4 namesake /dev/mapper/twin-lv
    finish namesake
    lvm vgchange -qq -an twin
    dd if=/dev/vdc1 of=/namesake bs=1M status=none
    dd if=/dev/zero of=/dev/vdc1 bs=1M count=1 conv=fsync status=none

    group twin /dev/vda1
    ext4 lvm-copy /dev/mapper/twin-lv
    mkfs.btrfs -q --mixed /dev/vda3
    attach btrfs-original /dev/vda3 -t btrfs
    finish lvm-copy btrfs-original
    dd if=/dev/vda1 of=/lvm-copy bs=1M iflag=direct status=none
    dd if=/dev/vda3 of=/btrfs-original bs=1M iflag=direct status=none
    attach lvm-original /dev/mapper/twin-lv -t ext4
    attach btrfs-copy /dev/vda3 -t btrfs
    finish lvm-original btrfs-copy
    dd if=/dev/vda3 of=/dev/vdb3 bs=1M iflag=direct status=none
    dd if=/btrfs-original of=/dev/vda3 bs=1M status=none

    xfs xfs-original /dev/vda2 -m uuid=11111111-2222-4333-8444-555555555555
    xfs xfs-copy /dev/vdb2 -m uuid=11111111-2222-4333-8444-555555555555 -s size=4096
    group foreign /dev/vda4
    ext4 snapshot /dev/mapper/foreign-lv
    finish snapshot
    lvm lvcreate -qq -s -n old -L 4m foreign/lv
    attach foreign /dev/mapper/foreign-lv -t ext4
    group partial /dev/vda5 /dev/vdd1
    volume -n cut -L 24m partial
    ext4 partial /dev/mapper/partial-lv
    ext4 cut /dev/mapper/partial-cut
    mdadm --create /dev/md0 --quiet --run --level=1 --metadata=1.0 -n 2 /dev/vda6 missing
    ext4 md /dev/md0
    features=bigalloc,inline_data,large_dir,ea_inode,fast_commit,orphan_file,metadata_csum_seed
    ext4 features /dev/vda7 -b 4096 -O $features
    mkdir /mnt/quota
    synced quota
    /tools/mke2fs -qF -t ext4 -O mmp,quota,project -d /mnt/quota /dev/vda8
    mkfs.xfs -q /dev/vda9
    xfs_db -x -c 'sb 0' -c 'write -d features_incompat 0x4000000b' /dev/vda9
    mkfs.btrfs -q -d raid1 -m raid1 /dev/vda10 /dev/vdd2
    attach degraded /dev/vda10 -t btrfs -o device=/dev/vdd2
    lvm vgcreate -qq -s 1m mirror /dev/vda11 /dev/vdb4
    volume -n lv --type raid1 -m 1 --nosync -L 8m mirror
    ext4 mirror /dev/mapper/mirror-lv
    lvm vgcreate -qq -s 1m both /dev/vda12 /dev/vda13
    volume -n lv -L 16m both
    ext4 both-copy /dev/mapper/both-lv
    group half /dev/vda14 /dev/vda15
    ext4 half /dev/mapper/half-lv
    finish foreign cut md both-copy half
    lvm vgchange -qq -an foreign
    lvm vgchange -qq -y --systemid other-host foreign
    # Both members of one group are copied, and one of the other's.
    for number in 2 3 4; do
        dd if=/dev/vda1$number of=/dev/vdc$number bs=1M iflag=direct status=none
    done
    attach both-original /dev/mapper/both-lv -t ext4
    finish both-original
    cat /lvm-copy >/dev/vdb1
    cat /namesake >/dev/vdc1
    sync
    for name in xfs-original xfs-copy partial features degraded mirror; do synced $name; done
}

"$1"
echo all is done
echo b >/proc/sysrq-trigger
