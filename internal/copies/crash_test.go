package copies_test

import (
	"testing"
	"testing/synctest"
)

// The trial has found these cases. It meets each of them only in a few runs of a thousand.

func TestAFounderStartsAfterAPowerCutBeforeItsFirstVM(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 1)
		a := s.nodes[0]
		want := a.wantToHold()
		want.Found = true
		a.set(want)
		service, _ := a.current()
		_, err := service.Borrow(t.Context(), replica)
		s.must(err)
		a.powerOff()
		a.start()
		a.set(a.wantToHold())
		a.boot()
	})
}
