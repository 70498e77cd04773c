# On the first boot of the socialweb-computer guest image, starts the transport after cloud-init's first stage.
# If this fails, the final stage starts it.
if [ -e /usr/local/lib/cloud-init-stages ] && [ ! -e /var/lib/iroh-ssh.enabled ]; then
    systemd-run --quiet --no-block --property After=cloud-init.service /bin/sh -ec '
        systemctl set-property --runtime cloud-init.service CPUWeight=5
        /usr/local/bin/setup-guest-binaries.sh
        : > /var/lib/iroh-ssh.enabled
        exec systemctl start --no-block socialweb-guest-agent.service iroh.service' || true
fi
