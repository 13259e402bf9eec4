# Removes the uploads, and the ticket that the node no longer needs.
[ ! -e $stage/ticket-written ] || rm -f $ticket_file
rm -rf $stage
