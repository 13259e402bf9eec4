package appspec

// Backups is the public part of an instance's schedule of backups. The zero value means none. Nodes act
// on the secret BackupsSecret, which repeats it beside the place: a delegate can change a spec, but no secret.
type Backups struct {
	Seconds uint64 `cbor:"every"` // between two backups
	Keep    string `cbor:"keep"`  // which backups stay, such as "last=7"
}

// BackupsSecret names the secret with the schedule, place and credentials of an instance's backups. Only
// nodes read it; no guest receives it.
const BackupsSecret = "formation.backups"

func (b Backups) isValid() bool {
	return b.Seconds > 0 && b.Seconds < 1<<32 && IsValidWord(b.Keep)
}
