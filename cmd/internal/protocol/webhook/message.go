package webhook

import (
	"encoding/json"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/internal/clip"
)

// The states of an Event.
const (
	Began = "began"
	Ended = "ended"
	Test  = "test"
)

// Event is the beginning or the end of something that needs attention.
type Event struct {
	State string `json:"state"`
	attention.Finding
}

// MaxEvents is how many events fit into one message. Discord accepts 2,000 characters.
const (
	MaxEvents = 6
	maxLine   = 300 // bytes
)

// Headers make ntfy show the text of a message, and not its JSON. Other receivers ignore them.
var Headers = map[string]string{"Content-Type": "application/json", "X-Template": "yes", "X-Title": "Formation", "X-Message": "{{.content}}"}

// slackEscapes keep a guest's output from mentioning people, or from hiding a link.
var slackEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// Encode returns the body of a message from a node, with at most MaxEvents.
func Encode(from string, events []Event) ([]byte, error) {
	var lines []string
	for _, e := range events {
		start := map[string]string{Began: string(e.Severity), Ended: "over", Test: "test"}[e.State]
		lines = append(lines, clip.KeepStart(start+": "+clip.Printable(e.Text), maxLine))
	}
	text := strings.Join(lines, "\n")
	return json.Marshal(map[string]any{
		"text":    slackEscapes.Replace(text),
		"content": text, "allowed_mentions": map[string]any{"parse": []string{}}, // for Discord
		"from": from, "events": events,
	})
}
