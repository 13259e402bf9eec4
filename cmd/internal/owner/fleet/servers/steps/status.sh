# Reports the running node.
fact self local_form node status
