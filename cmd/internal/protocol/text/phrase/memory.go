package phrase

// Memory describes a VM's memory, of which a part may be only borrowed.
func Memory(size, borrowed uint64) string {
	if borrowed == 0 || borrowed >= size {
		return Bytes(size)
	}
	return Bytes(size) + " (" + Bytes(size-borrowed) + " reserved)"
}
