#!/bin/sh
# Runs the Windows client for a test. The tests share one Windows user, so each names its own directory for logins.
# Wine maps the drive Z: to the host's root.
export XDG_CONFIG_HOME="Z:${XDG_CONFIG_HOME:?}"
exec wine 'C:\Program Files\socialweb.exe' "$@"
