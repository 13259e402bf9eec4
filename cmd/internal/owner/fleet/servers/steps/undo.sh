# Puts the settings $text back after a failed start, and starts the node as it was.
printf %s "$text" | replace "$(readlink -m $settings)" "$(stat -Lc %a $settings)"
[ ! -e $stage/ticket-written ] || rm -f $ticket_file $stage/ticket-written
rmdir "$data/former" 2>/dev/null || true
systemctl reset-failed formd.service 2>/dev/null || true
systemctl restart formd.service
rm -f $restart
