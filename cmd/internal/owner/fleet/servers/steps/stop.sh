# Shuts the VMs down, and stops the node for good.
if command -v formd >/dev/null && [ -d "$data" ]; then formd guests shutdown --move-timeout 0; fi
systemctl -q disable --now formd.service 2>/dev/null || ! systemctl -q is-active formd.service
