# Writes the settings $text and the ticket $ticket, unless they are empty. With $aside, the next start sets
# the present node in that data folder aside.
touch $restart
if [ -n "$text" ]; then
	mode=$(stat -Lc %a $settings 2>/dev/null || echo 644)
	printf %s "$text" | replace "$(readlink -m $settings)" "$mode"
fi
if [ -n "$ticket" ]; then
	mkdir -p $stage
	touch $stage/ticket-written
	printf '%s\n' "$ticket" | replace $ticket_file 600
fi
[ -z "$aside" ] || mkdir -p -m 700 "$aside/former"
