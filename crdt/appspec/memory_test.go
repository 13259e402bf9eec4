package appspec

import "testing"

func TestBorrowedMemory(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Spec)
		want   uint64
	}{
		"as it was set":                  {func(*Spec) {}, 600 << 20},
		"a stored spec has another size": {func(s *Spec) { s.MemoryBytes = 2 << 30 }, 0},
		"a quarter is always reserved":   {func(s *Spec) { s.Reservation.Bytes = 1 }, 768 << 20},
		"more than all":                  {func(s *Spec) { s.SetMemory(1<<30, 2<<30) }, 0},
		"a confidential guest":           {func(s *Spec) { s.Grant = &Grant{} }, 0},
	} {
		var s Spec
		s.SetMemory(1<<30, 600<<20)
		c.change(&s)
		if s.BorrowedMemory() != c.want {
			t.Errorf("%s: %d MiB, want %d", name, s.BorrowedMemory()>>20, c.want>>20)
		}
	}
}
