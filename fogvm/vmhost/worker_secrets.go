package vmhost

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store/run"
)

// syncSSHKeys sends the owner's keys to the running guest, unless it is known to have them. The
// keys that an earlier Manager sent are not recorded.
func (w *worker) syncSSHKeys(ctx context.Context, keys []string) error {
	if w.keys != nil && slices.Equal(*w.keys, keys) || w.have.VM.Confidential != nil {
		return nil
	}
	if err := w.currentVM().call(ctx, shimwire.Request{Op: shimwire.OpAuthorize, Keys: keys}); err != nil {
		return fmt.Errorf("authorize keys: %w", err)
	}
	w.keys = &keys
	return nil
}

// changedSecrets returns the names of the secrets that differ, and never their values.
func changedSecrets(before, after []guestwire.Secret) string {
	var names []string
	for _, list := range [][2][]guestwire.Secret{{after, before}, {before, after}} {
		for _, s := range list[0] {
			same := func(o guestwire.Secret) bool {
				return guestwire.EqualSecrets([]guestwire.Secret{o}, []guestwire.Secret{s})
			}
			if !slices.ContainsFunc(list[1], same) && !slices.Contains(names, s.Name) {
				names = append(names, s.Name)
			}
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// syncSecrets sends secrets to the running guest, unless they are nil or it already has them.
func (w *worker) syncSecrets(ctx context.Context, want vmspec.VM) error {
	secrets := want.Secrets
	if secrets == nil {
		return nil
	} else if w.secrets != nil && guestwire.EqualSecrets(*w.secrets, secrets) {
		return w.noteNeededSecrets(want)
	}
	if want.Confidential == nil {
		if err := w.currentVM().call(ctx, shimwire.Request{Op: shimwire.OpSecrets, Secrets: secrets}); err != nil {
			return fmt.Errorf("send secrets: %w", err)
		}
	}
	if w.secrets != nil {
		w.m.emitEvent(Event{ID: w.id, Kind: NewSecrets, Reason: changedSecrets(*w.secrets, secrets)})
	}
	w.secrets, w.noted = &secrets, nil
	return w.noteNeededSecrets(want)
}

// noteNeededSecrets keeps their names with the volumes, for a restore that finds no record of the instance.
func (w *worker) noteNeededSecrets(want vmspec.VM) error {
	if want.VolumeBytes == 0 {
		return nil
	}
	names := slices.Clone(want.MissingSecrets)
	for _, s := range want.Secrets {
		names = append(names, run.NeededSecret(s.Name, s.Env))
	}
	if !want.Fence.Network().IsZero() {
		names = append(names, fence.OlderHold)
	}
	slices.Sort(names)
	if names = slices.Compact(names); w.noted != nil && slices.Equal(*w.noted, names) {
		return nil
	} else if err := w.m.disks.NoteVolumesSecrets(w.id, names); err != nil {
		return err
	}
	w.noted = &names
	return nil
}
