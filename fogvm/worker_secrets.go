package fogvm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guest"
)

// authorize brings the owner's keys into the running guest, unless it is known to
// have them: what an earlier Manager gave it is not written down.
func (w *worker) authorize(ctx context.Context, keys []string) error {
	if w.keys != nil && slices.Equal(*w.keys, keys) {
		return nil
	}
	if err := w.running().tell(ctx, shimRequest{Op: opAuthorize, Keys: keys}); err != nil {
		return fmt.Errorf("authorize keys: %w", err)
	}
	w.keys = &keys
	return nil
}

// changedSecrets names those that differ; their values are nobody's business.
func changedSecrets(before, after []guest.Secret) string {
	var names []string
	for _, list := range [][2][]guest.Secret{{after, before}, {before, after}} {
		for _, s := range list[0] {
			same := func(o guest.Secret) bool { return guest.EqualSecrets([]guest.Secret{o}, []guest.Secret{s}) }
			if !slices.ContainsFunc(list[1], same) && !slices.Contains(names, s.Name) {
				names = append(names, s.Name)
			}
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// giveSecrets brings the secrets into the running guest, unless it is known to
// have them, or they are not known.
func (w *worker) giveSecrets(ctx context.Context, secrets []guest.Secret) error {
	if secrets == nil || w.secrets != nil && guest.EqualSecrets(*w.secrets, secrets) {
		return nil
	}
	if err := w.running().tell(ctx, shimRequest{Op: opSecrets, Secrets: secrets}); err != nil {
		return fmt.Errorf("give secrets: %w", err)
	}
	if w.secrets != nil {
		w.m.tell(Event{ID: w.id, What: NewSecrets, Reason: changedSecrets(*w.secrets, secrets)})
	}
	w.secrets = &secrets
	return nil
}
