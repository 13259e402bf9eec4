package codes

// Written tells what a guest's programs have left on its disk, besides logs and caches. "" means unknown.
type Written string

// The values of Written, by how much there is to lose.
const (
	WrittenNothing   Written = "nothing"
	WrittenAtStartUp Written = "start-up" // only files from before the app was ready, such as a generated key
	WrittenData      Written = "data"
)

// IsSomething reports whether a disk is known to have start-up files or data.
func (w Written) IsSomething() bool { return w == WrittenAtStartUp || w == WrittenData }

// With returns what two disks have together.
func (w Written) With(other Written) Written {
	for _, level := range []Written{WrittenData, "", WrittenAtStartUp} {
		if w == level || other == level {
			return level
		}
	}
	return WrittenNothing
}

// OrUnknown returns "" for a text that is none of the values.
func (w Written) OrUnknown() Written {
	if w == WrittenNothing || w.IsSomething() {
		return w
	}
	return ""
}
