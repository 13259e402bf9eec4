package edit

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// The fallback of a confidential release gets the secrets that the release has replaced; see crdt.View.ReleaseSecrets.
// A host may start the fallback whenever it likes, and a replaced password may have leaked. So the owner withdraws
// those values as soon as the release has passed its trial.

// signFormerSecrets makes the instance's former secrets those that its fallback names. had are its secrets before the
// release. Without room for all, it keeps none, and warns.
func signFormerSecrets(ctx context.Context, au *crdt.Author, spec appspec.Spec, had []crdt.Secret) (raws [][]byte, err error) {
	isWanted := func(s crdt.Secret) bool {
		return spec.HasFallback() && slices.ContainsFunc(spec.Fallback.Secrets, func(f appspec.FormerSecret) bool { return bytes.Equal(f.Sum, s.Sum[:]) })
	}
	before := au.FormerSecrets(spec.ID)
	next := slices.DeleteFunc(slices.Clone(before), func(s crdt.Secret) bool { return !isWanted(s) })
	isNamed := func(name string) bool {
		return slices.ContainsFunc(next, func(s crdt.Secret) bool { return s.Name == name })
	}
	kept, n := len(next), 0
	for _, s := range had {
		if !isWanted(s) || !IsGuestSecret(s.Name) || slices.ContainsFunc(next, func(o crdt.Secret) bool { return o.Sum == s.Sum }) {
			continue
		}
		for isNamed(crdt.FormerSecretName(n)) { // a name is used again, because even a removed one takes room
			n++
		}
		s.Name, s.Env = crdt.FormerSecretName(n), false
		next = append(next, s)
	}
	hasRoom := au.HasRoomForSecrets(spec.ID, next)
	for _, s := range next[kept:] {
		if !hasRoom {
			break
		}
		more, err := au.SetSecret(spec.ID, s)
		if hasRoom = !errors.Is(err, crdt.ErrQuota); err != nil && hasRoom {
			return nil, err
		}
		raws = append(raws, more...)
	}
	if !hasRoom && len(next) > kept {
		next = nil
		progress.Warn(ctx, client.KindConfidential,
			"your instances have too many secrets to keep the former ones of %s; if the nodes undo this release, the previous one runs with the new values\n"+
				"hint: to bring them back then: {form rollback %[1]s}", spec.Name)
	}
	for _, s := range au.FormerSecrets(spec.ID) {
		if !isNamed(s.Name) {
			more, err := au.RemoveSecret(spec.ID, s.Name)
			if err != nil {
				return nil, err
			}
			raws = append(raws, more...)
		}
	}
	return raws, nil
}

// sweepFormerSecrets removes the former secrets that an instance's fallback no longer names.
func sweepFormerSecrets(ctx context.Context, c *client.Client, i api.Instance) error {
	au, spec, err := c.LoadSpec(ctx, i)
	if err != nil {
		return err
	}
	raws, err := signFormerSecrets(ctx, au, spec, nil)
	if err == nil && len(raws) > 0 {
		_, err = c.API().Submit(ctx, raws)
	}
	return err
}

// KeepsFormerSecrets reports whether a confidential instance's fallback has other secrets, which the caller can withdraw.
func KeepsFormerSecrets(c *client.Client, id string) bool {
	s := c.KnownSpec(id)
	if s.Grant == nil || !s.HasFallback() || len(s.Fallback.Secrets) == 0 || !c.IsOwn(s.Owner) || !c.HasKeyAtHand() {
		return false
	}
	limited, err := c.HasLimitedKey()
	return err == nil && !limited
}

// WithdrawFormerSecrets gives the fallback the current secrets, if no replica will return to it. Call it only if
// KeepsFormerSecrets.
func WithdrawFormerSecrets(ctx context.Context, c *client.Client, i api.Instance) (isSigned bool, err error) {
	from := c.KnownSpec(i.ID).Fallback.From
	mayReturn := func(r api.Replica) bool { return r.Live != "dead" && (r.OnTrial || r.Generation < from) }
	if i.Generation < from || i.Status != api.StatusSuccess || appinfo.WhyUndone(i) != "" || slices.ContainsFunc(i.Replicas, mayReturn) {
		return false, nil
	}
	err = Spec(ctx, c, i, func(s *appspec.Spec) {
		if isSigned = s.Fallback.From == from && len(s.Fallback.Secrets) > 0; isSigned {
			s.Fallback.Secrets = nil
		}
	})
	if err != nil {
		return false, err
	}
	return isSigned, sweepFormerSecrets(ctx, c, i)
}
