package phrase

import (
	"fmt"
	"strconv"
)

var sizeShifts = map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40}

// ParseSize reads a size above 0 that is written as a whole number and a unit, such as 8G.
func ParseSize(s string) (uint64, error) {
	wrong := fmt.Errorf("%q is not a size; write a whole number and K, M, G or T, as in 8G", s)
	if s == "" {
		return 0, wrong
	}
	shift, ok := sizeShifts[s[len(s)-1]]
	if !ok {
		return 0, wrong
	}
	n, err := strconv.ParseUint(s[:len(s)-1], 10, 64)
	if err != nil || n == 0 || n > 1<<62>>shift {
		return 0, wrong
	}
	return n << shift, nil
}

// ParseSizeLimit is ParseSize that also accepts 0, for no limit.
func ParseSizeLimit(s string) (uint64, error) {
	if s == "0" {
		return 0, nil
	}
	return ParseSize(s)
}

// ExactSize formats a size for ParseSize, in the largest unit that is exact.
func ExactSize(n uint64) string {
	for _, unit := range "TGM" {
		if shift := sizeShifts[byte(unit)]; n%(1<<shift) == 0 {
			return fmt.Sprintf("%d%c", n>>shift, unit)
		}
	}
	return fmt.Sprintf("%dK", (n+1023)>>10)
}
