package run

import "testing"

func TestSignal(t *testing.T) {
	for text, want := range map[string]int{
		"SIGINT": 2, "INT": 2, "sigquit": 3, "9": 9, "SIGWINCH": 28, "SIGRTMIN": 34, "SIGRTMIN+3": 37, "37": 37, "SIGRTMIN+30": 64,
		"": 0, "0": 0, "65": 0, "SIG": 0, "SIGFOO": 0, "SIGRTMIN+31": 0, "SIGRTMIN+": 0, "SIGRTMIN3": 0, "-2": 0, "SIGRTMIN+300": 0, "2 3": 0,
	} {
		got, err := Signal(text)
		if got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: %d, %v, want %d", text, got, err, want)
		}
	}
	for n := 1; n <= lastRealTime; n++ {
		if got, err := Signal(SignalName(n)); got != n || err != nil {
			t.Errorf("signal %d has the name %s, which parses as %d, %v", n, SignalName(n), got, err)
		}
	}
}
