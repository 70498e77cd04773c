#!/bin/sh
# Boots the minimal test image, and stands in for cloud-init. It applies bootcmd, write_files and runcmd from user data
# in the layout that CloudConfig::render writes: one scalar per line, either plain or double-quoted.
export PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin
seed=/var/lib/cloud/seed/nocloud-net
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t tmpfs -o mode=755 run /run
mkdir /dev/pts /run/sshd /run/units
mount -t devpts devpts /dev/pts
ln -s /proc/self/fd /dev/fd
chmod 1777 /tmp
# The user who built the image may not be root.
chown 0:0 /root
resize2fs /dev/vda > /dev/null 2>&1
hostname "$(sed -n 's/^local-hostname: "\(.*\)"/\1/p' $seed/meta-data)"

decode() {
    case $encoding in
        gz*) base64 -d | gunzip ;;
        b64 | base64) base64 -d ;;
        *) cat ;;
    esac
}

write_file() {
    [ -d "${path%/*}/" ] || mkdir -p "${path%/*}"
    [ "$append" = true ] || : > "$path"
    if [ -n "$encoding" ]; then printf %s "$content" | decode; else printf %s "$content"; fi >> "$path"
    [ -z "$permissions" ] || chmod "$permissions" "$path"
}

# Translate each section to a shell script.
touch /run/bootcmd /run/write_files /run/runcmd
awk '
    function unquote(text,    parts, count, i) {
        if (text !~ /^"/) return text
        text = substr(text, 2, length(text) - 2)
        gsub(/\\\\/, "\001", text)
        gsub(/\\"/, "\"", text)
        gsub(/\\n/, "\n", text)
        gsub(/\\u0009/, "\t", text)
        gsub(/\\u000d/, "\r", text)
        # Versions of awk disagree on backslashes in the replacement of gsub.
        count = split(text, parts, "\001")
        text = parts[1]
        for (i = 2; i <= count; i++) text = text "\\" parts[i]
        return text
    }
    function word(text) {
        text = unquote(text)
        gsub("\047", "\047\"\047\"\047", text)
        return "\047" text "\047"
    }
    function end_item() {
        if (item != "") print item (section == "write_files" ? " write_file" : "") > ("/run/" section)
        item = ""
    }
    /^[^ #]/ {
        end_item()
        section = unquote(substr($0, 1, index($0, ":") - 1))
        is_supported = section ~ /^(bootcmd|write_files|runcmd)$/
        if (!is_supported) print "the minimal test image ignores " $0
        next
    }
    !is_supported { next }
    /^  -/ { end_item() }
    /^  - / { item = unquote(substr($0, 5)) }
    /^    - / { item = item " " word(substr($0, 7)) }
    /^    [^ -]/ {
        colon = index($0, ":")
        item = item " " unquote(substr($0, 5, colon - 5)) "=" word(substr($0, colon + 2))
    }
    END { end_item() }
' $seed/user-data

sh /run/bootcmd
host_key=/etc/ssh/ssh_host_ed25519_key
if [ -e $host_key ]; then
    # After a reboot, only the enabled units start.
    /usr/sbin/sshd -E /var/log/sshd.log
    target=/etc/systemd/system/multi-user.target
    exec systemctl start --no-block $(ls $target.wants) $(sed -n 's/^Wants=//p' $target.d/*.conf)
fi
. /run/write_files
ssh-keygen -q -t ed25519 -N '' -f $host_key
/usr/sbin/sshd -E /var/log/sshd.log
sh /run/runcmd
