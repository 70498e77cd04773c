#cloud-config
packages: [curl, jq]
bootcmd:
  - echo bootcmd > /root/probe
write_files:
  - path: /usr/local/bin/probe.sh
    permissions: '0755'
    content: |
      #!/bin/bash
      set -euo pipefail
      accept=$(jq -r .acceptPath /etc/socialweb-guest-agent/bidder.json)
      jq -r '."$type"' "$accept"
      command -v dumbpipe
      # A JWT has three parts.
      /usr/local/bin/guest-login.sh token "$(jq -r .audience /etc/socialweb-guest-agent/bidder.json)" |
        awk -F . '{ print NF }'
  - path: /etc/systemd/system/probe.service
    content: |
      [Unit]
      Wants=network-online.target
      Requires=setup-guest-binaries.service guest-login.service
      After=network-online.target setup-guest-binaries.service guest-login.service

      [Service]
      Type=oneshot
      ExecStart=/usr/local/bin/probe.sh
      StandardOutput=append:/root/probe

      [Install]
      WantedBy=multi-user.target
runcmd:
  - systemctl daemon-reload
  - systemctl enable --now probe.service
  - systemctl restart ssh
