package backup

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
)

// Schedule is the value of crdt.BackupsSecret: all that a node needs to make an instance's backups.
type Schedule struct {
	// Instance is the instance's ID. A copy of the secret in another instance has no effect.
	Instance string        `json:"instance"`
	Seconds  uint64        `json:"every"`
	Keep     series.Keep   `json:"keep"`
	Place    place.Address `json:"place"`
	Key      []byte        `json:"key"` // a series.Key
	// Project has the IDs of all instances of a compose project by name, if the schedule is that of the project.
	Project map[string]string `json:"project,omitempty"`
	// SameDisk means that the owner or an operator has accepted a place on the replica's own disk.
	SameDisk bool `json:"same_disk,omitempty"`
	// Restored is when the owner gave the instance the data of an earlier one, or zero.
	Restored time.Time `json:"restored,omitzero"`
}

// Limits of the time between two backups.
const (
	MinEvery = time.Minute
	MaxEvery = 366 * 24 * time.Hour
)

// Every returns the time between two backups.
func (s Schedule) Every() time.Duration { return time.Duration(s.Seconds) * time.Second }

// Check returns an error unless a node can follow the schedule.
func (s Schedule) Check() error {
	switch {
	case s.Seconds < uint64(MinEvery.Seconds()) || s.Seconds > uint64(MaxEvery.Seconds()):
		return errors.New("the time between two backups must be from 1m to 366d")
	case s.Keep == series.Keep{} || len(s.Key) != len(series.Key{}):
		return errors.New("the schedule is incomplete")
	}
	return s.Place.Check()
}

// ParseSchedule reads the value of an instance's secret. Its errors do not quote the credentials.
func ParseSchedule(value []byte, instance string) (s Schedule, err error) {
	if json.Unmarshal(value, &s) != nil {
		return Schedule{}, errors.New("the schedule cannot be read")
	}
	if s.Instance != instance {
		return Schedule{}, fmt.Errorf("the schedule belongs to instance %.40q", s.Instance)
	}
	return s, s.Check()
}
