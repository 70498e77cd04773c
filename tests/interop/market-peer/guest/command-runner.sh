#!/bin/sh
# Runs the commands of the peer's guest agent, which is outside the sandbox, and leaves their exit status in files.
while sleep 0.1; do
    for command in /run/commands/*.sh; do
        if [ -s "$command" ] && [ ! -e "$command.status" ]; then
            sh "$command"
            echo $? > "$command.status"
        fi
    done
done
