package edit

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// recordRelease signs the record of an edited instance, if it has another release than before. The owner's key also
// signs the records that are missing, and those of the delegates that the edit removes.
func recordRelease(ctx context.Context, c *client.Client, st *State, after appspec.Spec, verb string) (raws [][]byte, err error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	r := crdt.Record{
		Author: stmt.KeyOf(key), Time: st.Author.Now(), Verb: cmp.Or(verb, verbUpdate), Spec: after,
		Secrets: release.ChangedSecrets(st.Secrets, st.Author.Secrets(after.ID)),
	}
	isRelease := !release.RunsSame(st.Spec, after) || len(r.Secrets) > 0 || verb != "" && len(release.Diff(st.Spec, after)) > 0
	switch {
	case !isRelease && slices.Equal(st.Spec.Delegates, after.Delegates):
		return nil, nil
	case st.Spec.ID == "":
		st.records, err = findRecordSource(ctx, c, st.Author, after.ID)
	default:
		err = LoadHistory(ctx, c, st)
	}
	if err != nil {
		return nil, err
	}
	if raws, err = adoptRecords(c, st.Author, st.History, after); err != nil || !isRelease {
		return raws, err
	}
	r.AfterFailure = st.Serving.IsFallback || hasNeverServed(st)
	if r.Author == after.Owner && after.HasFallback() { // failed releases must not push out what the one that serves needs
		for _, change := range release.ChangedSecrets(st.FormerSecrets, st.Secrets) {
			r.Kept = append(r.Kept, change.Was)
		}
	}
	r = st.History.DropFailures(r, st.Secrets, st.Author.Secrets(after.ID))
	more, err := signRecord(c, st.Author, st.History.With(r).Latest())
	return append(raws, more...), err
}

// firstStartWithin is how long after its record a VM still counts as the first one of a release.
const firstStartWithin = 10 * time.Minute

// hasNeverServed reports whether the latest release fails in the VMs that it has started, none of which was ever ready.
// The nodes have not undone such a release if it has no fallback. A later VM proves nothing, because an earlier one may
// have served.
func hasNeverServed(st *State) bool {
	i, latest := st.Instance, st.History.Latest()
	mayHaveServed := func(r api.Replica) bool {
		isFirstVM := r.Pack == st.Spec.Pack && r.StartedAt != nil && r.StartedAt.Before(latest.Time.Add(firstStartWithin))
		return !isFirstVM || r.Ready || r.ReadyAt != nil
	}
	fails := i.Status == api.StatusFailure && len(i.Replicas) > 0
	return fails && latest.Spec.Restart == st.Spec.Restart && !slices.ContainsFunc(i.Replicas, mayHaveServed)
}

// adoptRecords signs those records of a history that no key of the spec has signed.
func adoptRecords(c *client.Client, au *crdt.Author, h release.History, now appspec.Spec) (raws [][]byte, err error) {
	for _, r := range h[h.First():] {
		if r.Signer != now.Owner && !slices.Contains(now.Delegates, r.Signer) {
			more, err := signRecord(c, au, r)
			if err != nil {
				return nil, err
			}
			raws = append(raws, more...)
		}
	}
	return raws, nil
}

// ChangeDevice submits what sign changes about a device. The releases that the device has made keep their records,
// also where it is no longer a delegate.
func ChangeDevice(ctx context.Context, c *client.Client, au *crdt.Author, key stmt.Key, sign func() ([][]byte, error)) error {
	var states []*State
	for _, s := range au.Instances() {
		if !slices.Contains(s.Delegates, key) {
			continue
		}
		st, err := ReadState(ctx, c, au, api.Instance{ID: s.ID})
		if err == nil {
			err = LoadHistory(ctx, c, st)
		}
		if err != nil {
			return err
		}
		states = append(states, st)
	}
	raws, err := sign()
	if err != nil {
		return err
	}
	var adopted [][]byte
	for _, st := range states {
		after, _ := client.FindSpec(au, st.Spec.ID)
		records, err := adoptRecords(c, au, st.History, after)
		if err != nil {
			return err
		}
		adopted = append(adopted, records...)
	}
	return submitInBatches(ctx, c.API(), append(adopted, raws...))
}

// signRecord first encrypts the record's values to the owner alone: a node that had a value may have left since.
func signRecord(c *client.Client, au *crdt.Author, r crdt.Record) ([][]byte, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	r.Secrets, r.Kept = slices.Clone(r.Secrets), slices.Clone(r.Kept)
	if stmt.KeyOf(key) != au.Owner() {
		r.Secrets, r.Kept = nil, nil
	}
	var values []*crdt.KeptSecret
	for n := range r.Secrets {
		values = append(values, &r.Secrets[n].Was)
	}
	for n := range r.Kept {
		values = append(values, &r.Kept[n])
	}
	for _, v := range values {
		frame, err := seal.Open(key, v.Box, v.Sum)
		v.Box = nil
		if err != nil {
			continue // an unreadable value counts as lacking, and must not keep the owner from replacing it
		}
		if v.Box, _, err = seal.Box(frame, au.Owner(), nil); err != nil {
			return nil, fmt.Errorf("secret %s: %w", v.Name, err)
		}
	}
	return au.SignRecord(r)
}

// submitWithRecords submits a change of an instance. The error wraps ErrRaced if the instance is no longer as in st.
func submitWithRecords(ctx context.Context, c *client.Client, st *State, raws, records [][]byte) error {
	drop, err := st.records.keepOnThisMachine(records)
	if err != nil {
		return err
	}
	// Only the most and largest secrets fill a request. The latest record comes last, and matters most.
	late := slices.Concat(st.records.unsent, records)
	room := api.MaxBody*2/3 - len(slices.Concat(raws...))
	for n := len(late) - 1; n >= 0 && len(late[n]) <= room; n-- {
		room, raws, late = room-len(late[n]), append(raws, late[n]), late[:n]
	}
	switch err := SubmitOn(ctx, c, st.Spec, st.Secrets, raws); {
	case err != nil && ctx.Err() == nil && client.ExitCode(err) != api.ExitUnreachable: // otherwise the node may have the change
		return cmp.Or(drop(), err)
	case err != nil:
		return err
	}
	return submitInBatches(ctx, c.API(), late)
}

// DeleteWith deletes one of an author's instances. The last record keeps the release that served, the policy and all
// secrets, for restore.Deleted.
func DeleteWith(ctx context.Context, c *client.Client, au *crdt.Author, id string) error {
	r, err := LastRecord(ctx, c, au, id)
	if err != nil {
		return err
	}
	raws, err := au.Delete(id)
	if err != nil {
		return err
	}
	st := &State{}
	var records [][]byte
	if r.Spec.ID != "" && r.Spec.Labels[nodelabel.Tasks] == "" {
		if st.records, err = findRecordSource(ctx, c, au, ""); err == nil {
			records, err = signRecord(c, au, r)
		}
		if err != nil {
			return err
		}
	}
	if err := submitWithRecords(ctx, c, st, raws, records); err != nil {
		return err
	}
	return ForgetLocalRecords(c, id)
}

// ReadRecords returns the stored records of one of an author's instances, oldest first.
func ReadRecords(ctx context.Context, c *client.Client, au *crdt.Author, id string) ([]crdt.Record, error) {
	_, err := loadRecords(ctx, c, au, id)
	return au.Records(id), err
}

// DeletedRecords returns the last records of the caller's deleted instances, newest first.
func DeletedRecords(ctx context.Context, c *client.Client) ([]crdt.Record, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	return ReadDeletedRecords(ctx, c, au)
}

// ReadDeletedRecords is DeletedRecords for a caller that has an Author.
func ReadDeletedRecords(ctx context.Context, c *client.Client, au *crdt.Author) ([]crdt.Record, error) {
	if au.NumDeletions() == 0 {
		return nil, nil
	}
	if _, err := loadRecords(ctx, c, au, ""); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(au.DeletedRecords(), func(r crdt.Record) bool { return r.Spec.Name == "" }), nil
}

// OpenRecordSecrets decrypts the values in a record, including a site's password and the schedule of backups. It needs
// the owner's own key.
func OpenRecordSecrets(c *client.Client, r crdt.Record) ([]Secret, error) {
	return openEach(c, release.KeptValues([]crdt.Record{r}))
}

// EraseRecords replaces records of DeletedRecords by empty ones.
func EraseRecords(ctx context.Context, c *client.Client, list []crdt.Record) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	source, err := findRecordSource(ctx, c, au, "")
	if err != nil {
		return err
	}
	var raws [][]byte
	for _, r := range list {
		r.Number, r.Spec, r.Secrets = r.Number+1, appspec.Spec{ID: r.Spec.ID}, nil
		more, err := au.SignRecord(r)
		if err = cmp.Or(err, source.dropFromThisMachine(r.Statements)); err != nil {
			return err
		}
		raws = append(raws, more...)
	}
	return submitInBatches(ctx, c.API(), raws)
}

// LastRecord returns the record that the deletion of an instance leaves.
func LastRecord(ctx context.Context, c *client.Client, au *crdt.Author, id string) (crdt.Record, error) {
	last, err := LoadServing(ctx, c, au, api.Instance{ID: id})
	if err != nil {
		return crdt.Record{}, err
	}
	if spec, _ := client.FindSpec(au, id); spec.IsConfidential() { // see RequireTrustedServing
		last = Serving{Spec: spec, Secrets: au.Secrets(id)}
	}
	r := crdt.Record{Number: 1, Author: au.Owner(), Time: au.Now(), Spec: last.Spec, Deleted: true}
	r.Spec.HeldFor = slices.Concat(r.Spec.HeldFor, last.Lacking)
	for _, s := range last.Secrets {
		r.Secrets = append(r.Secrets, crdt.SecretChange{Was: release.AsKept(s)})
	}
	return r, nil
}

func submitInBatches(ctx context.Context, n *api.Client, raws [][]byte) error {
	for batch := range slices.Chunk(raws, submitBatch) {
		if _, err := n.Submit(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// submitBatch is the number of statements per request. Even the largest statements then fit the
// size limit of a request.
const submitBatch = 64
