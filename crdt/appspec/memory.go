package appspec

// maxBorrowFactor is how many times its reserved memory a replica may have.
const maxBorrowFactor = 4

// Reservation lets a replica count with less than its memory, and borrow the rest while its node can spare it.
// The zero value reserves all.
//
// Compose services often state no size, and MySQL or a JVM does not start in a small VM. Placement counts
// reservations and not use, because use changes every second, and all nodes must compute the same plan.
type Reservation struct {
	Bytes uint64 `cbor:"bytes"`
	// Of is the MemoryBytes that it was made for. A stored spec may have another size, and then has no reservation.
	Of uint64 `cbor:"of"`
}

// SetMemory sets the size of the memory, and the part of it that is only borrowed.
func (s *Spec) SetMemory(size, borrowed uint64) {
	if s.MemoryBytes, s.Reservation = size, (Reservation{size - min(borrowed, size), size}); !s.Reservation.isValid() {
		s.Reservation = Reservation{}
	}
}

func (r Reservation) isValid() bool { return r.Bytes > 0 && r.Bytes < r.Of && isValidMemory(r.Of) }

// BorrowedMemory returns the part of MemoryBytes that no node reserves. A confidential guest can return no memory,
// so it borrows none.
func (s *Spec) BorrowedMemory() uint64 {
	r := s.Reservation
	if r.Of != s.MemoryBytes || !r.isValid() || s.IsConfidential() {
		return 0
	}
	return r.Of - max(r.Bytes, r.Of/maxBorrowFactor)
}
