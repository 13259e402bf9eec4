package phrase

import (
	"fmt"
	"math/big"
	"regexp"
	"strings"
)

var sizeShifts = map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40, 'P': 50, 'E': 60}

var sizeText = regexp.MustCompile(`^(\d{1,30}(?:\.\d{1,30})?)\s*(?:([KMGTPE])(?:I?B)?|B)$`)

// ParseBytes reads a number with a unit, in any case: 8G, or as Bytes writes it, 1.5 GiB. All units are
// binary. It rounds a fraction up to the next smaller unit, so 1.2 GiB is 1229 MiB.
func ParseBytes(s string) (uint64, error) {
	parts := sizeText.FindStringSubmatch(strings.ToUpper(strings.TrimSpace(s)))
	if parts == nil {
		return 0, fmt.Errorf("%.80q is not a size; write a number and a unit, as in 512M or 1.5 GiB", s)
	}
	shift := 0
	if parts[2] != "" {
		shift = sizeShifts[parts[2][0]]
	}
	step := min(shift, 10)
	number, _ := new(big.Rat).SetString(parts[1]) // the pattern admits only decimal numbers
	n, rest := new(big.Int).QuoRem(new(big.Int).Lsh(number.Num(), uint(step)), number.Denom(), new(big.Int))
	n.Add(n, big.NewInt(int64(rest.Sign())))
	if !n.Lsh(n, uint(shift-step)).IsUint64() {
		return 0, fmt.Errorf("%q is too large", s)
	}
	return n.Uint64(), nil
}

// ParseSize is ParseBytes for a size above 0, of at most 4 EiB.
func ParseSize(s string) (uint64, error) {
	n, err := ParseBytes(s)
	if err == nil && (n == 0 || n > 1<<62) {
		return 0, fmt.Errorf("%q is not a size between 1 B and 4 EiB", s)
	}
	return n, err
}

// ParseSizeLimit is ParseSize that also accepts a bare 0, for no limit. A user who writes 0G may mean the opposite.
func ParseSizeLimit(s string) (uint64, error) {
	if s == "0" {
		return 0, nil
	}
	return ParseSize(s)
}

var formfileSize = regexp.MustCompile(`^\d+[KMGTkmgt]?$`)

// InFormfileSyntax rewrites a size such as 1.5 GiB as 1536M, in whole MiB. It returns any other text unchanged.
func InFormfileSyntax(s string) string {
	n, err := ParseSize(s)
	if err != nil || formfileSize.MatchString(s) {
		return s
	}
	mib := (n + 1<<20 - 1) >> 20
	if mib%1024 == 0 {
		return fmt.Sprintf("%dG", mib>>10)
	}
	return fmt.Sprintf("%dM", mib)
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
