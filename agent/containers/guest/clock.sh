# Keeps the system clock within a second of the node's; part of init.
#
# The system clock stands still while the guest is paused or migrates, but QEMU's RTC follows the
# node's clock. It shows whole seconds, and is behind by the fraction of a second at which QEMU
# started. So the best estimate of the node's time is half a second after the RTC's.
RTC=/sys/class/rtc/rtc0/since_epoch
# The kernel slews a smaller error away, by 0.5 ms a second, so that drift never sets the clock back.
STEP_FROM_US=250000

# Usage: clock_error BEFORE RTC AFTER, with the system's times around a reading of the RTC.
# Sets error_us to the least correction that they prove, however long the reading took.
clock_error() {
    error_us=$(($2 * 1000000 + 500000 - ${3%.*}${3#*.}))
    [ $error_us -le 0 ] || return 0
    error_us=$(($2 * 1000000 + 1500000 - ${1%.*}${1#*.}))
    [ $error_us -le 0 ] || error_us=0
}

# `date` sets whole seconds only, so it has to wait for the right moment.
step_clock() {
    read -r first <$RTC || return
    while read -r rtc <$RTC || return; [ "$rtc" = "$first" ]; do usleep 20000; done
    usleep 500000
    date -s "@$((rtc + 1))"
}

keep_clock() {
    # Each reading is at another tenth of the RTC's second.
    while :; do
        usleep 1100000
        before=$EPOCHREALTIME
        read -r rtc <$RTC || continue
        clock_error "$before" "$rtc" "$EPOCHREALTIME"
        if [ "${error_us#-}" -ge $STEP_FROM_US ]; then
            step_clock
        elif [ "$error_us" != 0 ]; then
            adjtimex -q -o "$error_us"
        fi
    done
}
