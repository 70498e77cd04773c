#!/bin/sh
# Stands in for systemctl in the minimal test image. It runs simple and oneshot services from /etc/systemd/system, with
# Wants, Requires, Environment, EnvironmentFile, ExecStartPre, ExecStart, ExecStop and Restart. Their output goes to the
# console. /run/units has a directory for each active unit.
export PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin

# Sets a shell variable for each setting of the unit. Repeated settings are joined with newlines.
read_unit() {
    Type='' Restart='' Needs='' Environment='' ExecStartPre='' ExecStart='' ExecStop=''
    while IFS='=' read -r key value; do
        case $key in
            Type | Restart) eval "$key=\$value" ;;
            Wants | Requires) Needs="$Needs $value" ;;
            Environment) Environment="$Environment export $value;" ;;
            EnvironmentFile) Environment="$Environment [ ! -e ${value#-} ] || . ${value#-};" ;;
            ExecStartPre | ExecStart | ExecStop)
                value=${value//'$$'/'$'}
                value=${value//'%%'/%}
                case $value in -*) value="${value#-} || true" ;; esac
                eval "$key=\$$key\$value'
'" ;;
        esac
    done < "/etc/systemd/system/$1"
}

start() (
    case $1 in *.target | ssh.service | sshd.service) return ;; esac
    [ -e "/etc/systemd/system/$1" ] || { echo "Unit $1 not found." >&2; return 5; }
    mkdir "/run/units/$1" 2> /dev/null || return 0
    read_unit "$1"
    for unit in $Needs; do start "$unit"; done
    script="set -ae; $Environment $ExecStartPre $ExecStart"
    if [ "$Type" = oneshot ]; then
        sh -c "$script" < /dev/null > /dev/console 2>&1 || { rmdir "/run/units/$1"; return 1; }
        return
    fi
    case $Restart in
        always) again=true ;;
        on-failure) again='[ $? != 0 ]' ;;
        *) again=false ;;
    esac
    setsid sh -c "while sh -c \"\$0\"; $again; do sleep 1; done; rm -r /run/units/$1" "$script" \
        < /dev/null > /dev/console 2>&1 &
    echo $! > "/run/units/$1/pid"
)

stop() {
    [ -d "/run/units/$1" ] || return 0
    read_unit "$1"
    [ -z "$ExecStop" ] || sh -c "set -a; $Environment $ExecStop"
    [ ! -e "/run/units/$1/pid" ] || kill -TERM "-$(cat "/run/units/$1/pid")"
    rm -rf "/run/units/$1"
}

verb='' units='' now='' no_block=''
for argument; do
    case $argument in
        --now) now=1 ;;
        --no-block) no_block=1 ;;
        -*) ;;
        *.*) units="$units $argument" ;;
        *) if [ -z "$verb" ]; then verb=$argument; else units="$units $argument.service"; fi ;;
    esac
done
case $verb in
    daemon-reload) exit ;;
    poweroff | reboot) exec "$verb" ;;
    enable) [ -n "$now" ] || exit 0; verb=start ;;
    stop-all) units=$(ls /run/units) verb=stop ;;
    start | stop | restart | is-active) ;;
    *) echo "the minimal test image does not support systemctl $verb" >&2; exit 1 ;;
esac
for name in $units; do
    case $verb in
        is-active) if [ -d "/run/units/$name" ]; then echo active; else echo inactive; exit 3; fi ;;
        stop | restart) stop "$name" ;;
    esac
    case $verb in
        start | restart) if [ -n "$no_block" ]; then start "$name" > /dev/console 2>&1 & else start "$name" || exit; fi ;;
    esac
done
