// Package details keeps what a guest says about its app out of the node's claims.
//
// A claim gets a fixed sentence for the reason's code, and a tag. The node gives the text for that tag only to those who
// may read the app's log. It keeps the latest texts in memory, and on its disk those that tell why a release was undone.
package details

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// maxRecent is the number of texts per instance. A reader's node may show a claim that is a few changes old.
const maxRecent = 16

// Store is safe for concurrent use.
type Store struct {
	key  ed25519.PrivateKey
	path string

	mu     sync.Mutex
	recent map[string][]api.Detail // by instance, newest last
	undone map[string][]api.Detail // as in the file
}

// Open returns a Store for the node with this key. With an error, it only lacks the texts of earlier runs.
func Open(key ed25519.PrivateKey, path string) (*Store, error) {
	s := &Store{key: key, path: path, recent: map[string][]api.Detail{}}
	return s, jsonfile.ReadIfExists(path, &s.undone)
}

// ownCodes are those of reasons that come from the node or the spec alone.
var ownCodes = []codes.Code{
	codes.Held, codes.AwaitsData, codes.AwaitsKey, codes.OlderDisk, codes.LacksDisk, codes.AwaitsCopy, codes.Paused, codes.AgentSilent,
	codes.SwitchedOff, codes.Stopping,
}

// hostReasons are the sentences for the ends of a VM. Their texts may quote the guest's console.
var hostReasons = map[codes.Code]string{
	codes.VMKilled:     "a signal ended its VM",
	codes.QEMUEnded:    "QEMU has exited",
	codes.KernelPanic:  "the guest's kernel panicked",
	codes.PoweredOff:   "the guest powered itself off",
	codes.BootFailed:   "the guest did not come up",
	codes.VMRestarting: "its VM starts again after a failure",
	codes.Other:        "its node gives the reason only to its owner",
}

// Hide returns the text that a claim may have for the reason of one of an instance's VMs.
func (s *Store) Hide(instance string, why codes.Why, text string) string {
	sentence := cmp.Or(guestwire.DescribeExit(why), hostReasons[why.Code], guestwire.PublicReason(why.Code), hostReasons[codes.Other])
	if text == "" || text == sentence || text == guestwire.PublicReason(why.Code) || slices.Contains(ownCodes, why.Code) {
		return text
	}
	tag := hmac.New(sha256.New, s.key.Seed()) // so that nobody can test a guess of the text
	fmt.Fprintf(tag, "formation/detail/1\x00%s\x00%s", instance, text)
	d := api.Detail{Public: api.WithDetailTag(sentence, hex.EncodeToString(tag.Sum(nil)[:4])), Text: text}
	s.mu.Lock()
	defer s.mu.Unlock()
	others := slices.DeleteFunc(s.recent[instance], func(o api.Detail) bool { return o == d })
	s.recent[instance] = append(others[max(len(others)-maxRecent+1, 0):], d)
	return d.Public
}

// List returns the texts of an instance.
func (s *Store) List(instance string) []api.Detail {
	s.mu.Lock()
	defer s.mu.Unlock()
	return lists.Unique(slices.Concat(s.undone[instance], s.recent[instance]))
}

// Remember saves the texts that the claims of a view give for an undone release, and forgets the deleted instances.
func (s *Store) Remember(v *crdt.View) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.recent, func(instance string, _ []api.Detail) bool { _, exists := v.Instance(instance); return !exists })
	next := map[string][]api.Detail{}
	for _, c := range v.ClaimsBy(stmt.KeyOf(s.key)) {
		for _, d := range lists.Unique(slices.Concat(s.undone[c.Instance], s.recent[c.Instance])) {
			if strings.Contains(c.Release.Undone, d.Public) {
				next[c.Instance] = append(next[c.Instance], d)
			}
		}
	}
	if maps.EqualFunc(next, s.undone, slices.Equal) {
		return nil
	}
	s.undone = next
	return jsonfile.Write(s.path, next)
}

// rememberPause limits the work in a swarm whose view changes all the time.
const rememberPause = 250 * time.Millisecond

// Run calls Remember for each view until views is closed.
func (s *Store) Run(ctx context.Context, views <-chan *crdt.View, log *slog.Logger) {
	for v := range views {
		if err := s.Remember(v); err != nil {
			log.Warn("cannot save why a release was undone; a restart will lose that text", "err", err)
		}
		wakeup.Sleep(ctx, rememberPause)
	}
}
