package meshagent

import (
	"testing"

	"github.com/formthefog/formation/wg"
)

func TestPeerThatFallsSilentCountsAsStalledForAWhile(t *testing.T) {
	// One letter a look: the peer sends data (r), gets data (s), gets a keepalive (k), is not listed (x).
	for traffic, want := range map[string]string{
		"rrrr":        "....",
		"rr.........": "..!!!!!!!..",
		"rrxxxxxxxxx": "..!!!!!!!..",
		"rrxx..r":     "..!!!!.",
		"..sssr":      "..!!!.",
		"k..k..":      "......",
		// It falls silent while its memory moves, and only then is between two claims.
		"rr....xxxxxxxxx":    "..!!!!!!!!!!!..",
		"rr.......xxxxxxxxx": "..!!!!!!!!!!!!!!..",
		"rr........xx":       "..!!!!!!!...",
	} {
		var stalls stallDetector
		var peer wg.Status
		got := ""
		for _, step := range traffic {
			peer.Received += map[rune]int64{'r': 100}[step]
			peer.Sent += map[rune]int64{'s': 100, 'k': keepaliveSize}[step]
			peers := []wg.Status{peer}
			if step == 'x' {
				peers, peer = nil, wg.Status{}
			}
			got += map[bool]string{false: ".", true: "!"}[stalls.look(peers)]
		}
		if got != want {
			t.Errorf("%s gives %s, want %s", traffic, got, want)
		}
	}
}
