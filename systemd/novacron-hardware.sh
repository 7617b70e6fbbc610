#!/bin/sh
# Writes what smartctl says of each disk to one world-readable file, which NovaCron's agent reads.
# novacron-hardware.service runs it as root. It takes no arguments and changes no disk.
#
# The file has one JSON object a line: a header, one line for each disk, and an end mark.
set -eu
umask 022
cd "${RUNTIME_DIRECTORY:-/run/novacron-hardware}"

# A healthy disk answers within a second, and a dying one may never.
readonly LIMIT_S=30
# Exit statuses that we choose for a sleeping disk, and that the shell gives a killed program.
readonly ASLEEP=3 KILLED=137

# Prints "DEVICE TYPE" for each disk. --scan-open would send commands that wake some disks.
list_disks() {
    while read -r device _ type _; do
        case $device in /dev/*) echo "$device $type" ;; esac
    done <scan
    # The scan omits disks behind USB bridges that smartctl does not know.
    for disk in /sys/block/sd*; do
        if [ -e "$disk" ] && ! grep -q "^/dev/${disk##*/} " scan; then
            echo "/dev/${disk##*/} scsi"
        fi
    done
}

# Succeeds for a card reader, or a management controller's virtual drive, without a medium.
is_empty_drive() {
    block=/sys/block/${1##*/}
    grep -qsx 1 "$block/removable" && grep -qsx 0 "$block/size"
}

# Prints the line of one disk. If it sleeps or hangs, the line has its last output since the boot.
report_disk() {
    device=$1 type=$2 status=0
    last=last-$(echo "$device-$type" | tr -c 'a-zA-Z0-9\n' -)
    case $type in
        # The scan calls SATA disks scsi, too. sat,auto tells them apart without waking them.
        scsi) set -- -d sat,auto -l error ;;
        nvme) set -- -d nvme ;;
        *) set -- -d "$type" -l error ;;
    esac
    # A new file: a process that hangs in the kernel outlives its time limit.
    rm -f output
    timeout -s KILL $LIMIT_S smartctl --json=c -n standby,$ASLEEP -i -H -A "$@" "$device" \
        </dev/null >output || status=$?
    case $status in
        "$ASLEEP") state=asleep ;;
        "$KILLED") state=timeout ;;
        *) state=read && mv output "$last" ;;
    esac
    printf '{"device":"%s","type":"%s","state":"%s","smartctl":' "$device" "$type" "$state"
    if [ -s "$last" ]; then tr -d '\n' <"$last"; else printf null; fi
    echo '}'
}

scanned=true
timeout -s KILL $LIMIT_S smartctl --scan >scan || scanned=false
list_disks >disks
{
    printf '{"format":1,"time":%s,"scanned":%s}\n' "$(date +%s)" $scanned
    while read -r device type; do
        is_empty_drive "$device" || report_disk "$device" "$type"
    done <disks
    echo '{"end":true}'
} >draft
mv draft smart.jsonl
