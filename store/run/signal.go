package run

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// signals lists the guest's Linux signals from number 1, without "SIG". The building host may
// number them differently.
var signals = []string{
	"HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM", "STKFLT",
	"CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
}

const (
	firstRealTime = 34 // SIGRTMIN for glibc and musl programs
	lastRealTime  = 64
	realTime      = "RTMIN"
)

// Signal returns the number of a signal. Like a Dockerfile's STOPSIGNAL, it accepts a number or a
// name such as "SIGINT", "int" or "SIGRTMIN+3".
func Signal(text string) (int, error) {
	name := strings.TrimPrefix(strings.ToUpper(text), "SIG")
	if n, err := strconv.ParseUint(name, 10, 8); err == nil && n >= 1 && n <= lastRealTime {
		return int(n), nil
	}
	if i := slices.Index(signals, name); i >= 0 {
		return i + 1, nil
	}
	if more, ok := strings.CutPrefix(name, realTime); ok {
		n, err := strconv.ParseUint(strings.TrimPrefix(more, "+"), 10, 8)
		if more == "" || err == nil && more[0] == '+' && firstRealTime+n <= lastRealTime {
			return firstRealTime + int(n), nil
		}
	}
	return 0, fmt.Errorf("%.80q is not a signal name such as SIGINT", text)
}

// SignalName returns the canonical name of a signal number. Signal accepts that name.
func SignalName(n int) string {
	switch {
	case n >= 1 && n <= len(signals):
		return "SIG" + signals[n-1]
	case n == firstRealTime:
		return "SIG" + realTime
	case n > firstRealTime && n <= lastRealTime:
		return fmt.Sprintf("SIG%s+%d", realTime, n-firstRealTime)
	}
	return strconv.Itoa(n)
}
