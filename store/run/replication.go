package run

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The modes of a Replication.
const (
	ReplicateSync   = "sync"
	ReplicateStrict = "strict"
	ReplicateAsync  = "async"
	ReplicateOff    = "off"
)

// Limits of Replication.Copies.
const (
	MinCopies = 2
	MaxCopies = 5
)

// Replication says whether other nodes keep copies of a replica's disks. The zero value makes no
// choice.
type Replication struct {
	Mode string `json:"mode,omitempty" cbor:"mode,omitempty"`
	// Copies includes the one on the node that runs the replica. 0: the default.
	Copies int `json:"copies,omitempty" cbor:"copies,omitempty"`
}

// ParseReplication parses "MODE" or "MODE copies=N", in any case. A comma may replace the space.
func ParseReplication(text string) (r Replication, err error) {
	words := strings.Fields(strings.ToLower(strings.ReplaceAll(text, ",", " ")))
	if len(words) == 0 {
		return r, fmt.Errorf("the mode is missing; use %s", modeList)
	}
	r.Mode = words[0]
	if len(words) == 1 {
		return r, r.check()
	}
	number, named := strings.CutPrefix(words[1], "copies=")
	if !named || len(words) > 2 {
		return r, fmt.Errorf("only copies=N may follow the mode, not %.40q", strings.Join(words[1:], " "))
	}
	if r.Copies, err = strconv.Atoi(number); err != nil || r.Copies == 0 {
		return r, copiesError(number)
	}
	return r, r.check()
}

const modeList = "sync, strict, async or off"

func copiesError(number string) error {
	return fmt.Errorf("copies must be a number from %d to %d, which includes the replica's own, not %.20q", MinCopies, MaxCopies, number)
}

func (r Replication) check() error {
	switch {
	case r == Replication{}:
	case !slices.Contains([]string{ReplicateSync, ReplicateStrict, ReplicateAsync, ReplicateOff}, r.Mode):
		return fmt.Errorf("the mode %.20q is unknown; use %s", r.Mode, modeList)
	case r.Copies != 0 && r.Mode == ReplicateOff:
		return fmt.Errorf("%s makes no copies, so omit copies=%d", r.Mode, r.Copies)
	case r.Copies != 0 && (r.Copies < MinCopies || r.Copies > MaxCopies):
		return copiesError(strconv.Itoa(r.Copies))
	}
	return nil
}

// IsOn reports whether r asks for copies.
func (r Replication) IsOn() bool { return r.Mode != "" && r.Mode != ReplicateOff }

// String returns r as a Formfile has it.
func (r Replication) String() string {
	if r.Copies == 0 {
		return r.Mode
	}
	return fmt.Sprintf("%s copies=%d", r.Mode, r.Copies)
}
