package client

// Remedy is a hint whose command a front end can show apart.
type Remedy struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"` // works when typed
}

// String returns the remedy as a hint.
func (r Remedy) String() string {
	if r.Command == "" {
		return r.Text
	}
	return r.Text + ": " + r.Command
}

// HintsOf returns remedies as the hints of an error.
func HintsOf(list []Remedy) (hints []string) {
	for _, r := range list {
		hints = append(hints, r.String())
	}
	return hints
}
