package codes

import "testing"

// An unknown disk may have data, so only known data outweighs it.
func TestTwoDisksHaveWhatTheFullerHas(t *testing.T) {
	order := []Written{WrittenNothing, WrittenAtStartUp, "", WrittenData}
	for i, a := range order {
		for j, b := range order {
			if got, want := a.With(b), order[max(i, j)]; got != want {
				t.Errorf("%q with %q is %q, want %q", a, b, got, want)
			}
		}
	}
}

func TestWrittenValues(t *testing.T) {
	for text, want := range map[Written]struct {
		known       Written
		isSomething bool
	}{
		"nothing": {WrittenNothing, false}, "start-up": {WrittenAtStartUp, true}, "data": {WrittenData, true},
		"": {}, "Data": {}, "data\n": {},
	} {
		if text.OrUnknown() != want.known || text.IsSomething() != want.isSomething {
			t.Errorf("%q reads as %q, and IsSomething is %v", text, text.OrUnknown(), text.IsSomething())
		}
	}
}
