package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/release"
)

// recordRelease signs the record of an edited instance, if it has another release than before. The owner's key also
// signs the records that are missing, and those of the delegates that the edit removes.
func (c *Client) recordRelease(ctx context.Context, st *appState, after crdt.Spec, e edit) (raws [][]byte, err error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	r := crdt.Record{
		Author: stmt.KeyOf(key), Time: st.author.Now(), Verb: cmp.Or(e.verb, verbUpdate), Spec: after, AfterFailure: st.serving.isFallback,
		Secrets: release.ChangedSecrets(st.secrets, st.author.Secrets(after.ID)),
	}
	isRelease := !release.RunsSame(st.spec, after) || len(r.Secrets) > 0 || e.verb != "" && len(release.Diff(st.spec, after)) > 0
	switch {
	case !isRelease && slices.Equal(st.spec.Delegates, after.Delegates):
		return nil, nil
	case st.spec.ID == "":
		st.records, err = c.findRecordSource(ctx, st.author, after.ID)
	default:
		err = c.loadHistory(ctx, st)
	}
	if err != nil {
		return nil, err
	}
	if raws, err = c.adoptRecords(st.author, st.history, after); err != nil || !isRelease {
		return raws, err
	}
	if r.Author == after.Owner && after.HasFallback() { // failed releases must not push out what the one that serves needs
		for _, change := range release.ChangedSecrets(st.formerSecrets, st.secrets) {
			r.Kept = append(r.Kept, change.Was)
		}
	}
	r = st.history.DropFailures(r, st.secrets, st.author.Secrets(after.ID))
	more, err := c.signRecord(st.author, st.history.With(r).Latest())
	return append(raws, more...), err
}

// adoptRecords signs those records of a history that no key of the spec has signed.
func (c *Client) adoptRecords(au *crdt.Author, h release.History, now crdt.Spec) (raws [][]byte, err error) {
	for _, r := range h[h.First():] {
		if r.Signer != now.Owner && !slices.Contains(now.Delegates, r.Signer) {
			more, err := c.signRecord(au, r)
			if err != nil {
				return nil, err
			}
			raws = append(raws, more...)
		}
	}
	return raws, nil
}

// changeDevice submits what sign changes about a device. The releases that the device has made keep their records,
// also where it is no longer a delegate.
func (c *Client) changeDevice(ctx context.Context, au *crdt.Author, key stmt.Key, sign func() ([][]byte, error)) error {
	var states []*appState
	for _, s := range au.Instances() {
		if !slices.Contains(s.Delegates, key) {
			continue
		}
		st, err := c.readState(ctx, au, api.Instance{ID: s.ID})
		if err == nil {
			err = c.loadHistory(ctx, st)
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
		after, _ := FindSpec(au, st.spec.ID)
		records, err := c.adoptRecords(au, st.history, after)
		if err != nil {
			return err
		}
		if st.records.isInSwarm {
			adopted = append(adopted, records...)
		}
	}
	return c.submitInBatches(ctx, append(adopted, raws...))
}

// signRecord first encrypts the record's values to the owner alone: a node that had a value may have left since.
func (c *Client) signRecord(au *crdt.Author, r crdt.Record) ([][]byte, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	if r.Secrets, r.Kept = slices.Clone(r.Secrets), slices.Clone(r.Kept); stmt.KeyOf(key) != au.Owner() {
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
		if v.Box = nil; err != nil {
			continue // an unreadable value counts as lacking, and must not keep the owner from replacing it
		}
		if v.Box, _, err = seal.Box(frame, au.Owner(), nil); err != nil {
			return nil, fmt.Errorf("secret %s: %w", v.Name, err)
		}
	}
	return au.SignRecord(r)
}

// submitWithRecords submits a change of an instance. The error wraps errRaced if the instance is no longer as in st.
func (c *Client) submitWithRecords(ctx context.Context, st *appState, raws, records [][]byte) error {
	drop, err := st.records.keepOnThisMachine(records)
	if err != nil {
		return err
	}
	var late [][]byte
	if st.records.isInSwarm {
		// Only the most and largest secrets fill a request. The latest record comes last, and matters most.
		late = slices.Concat(st.records.unsent, records)
		room := api.MaxBody*2/3 - len(slices.Concat(raws...))
		for n := len(late) - 1; n >= 0 && len(late[n]) <= room; n-- {
			room, raws, late = room-len(late[n]), append(raws, late[n]), late[:n]
		}
	}
	switch err := SubmitOn(ctx, c, st.spec, st.secrets, raws); {
	case err != nil && ctx.Err() == nil && ExitCode(err) != api.ExitUnreachable: // otherwise the node may have the change
		return cmp.Or(drop(), err)
	case err != nil:
		return err
	}
	return c.submitInBatches(ctx, late)
}

// DeleteWith deletes one of an author's instances. The last record keeps the release that served, the policy and all
// secrets, for RestoreDeleted.
func (c *Client) DeleteWith(ctx context.Context, au *crdt.Author, id string) error {
	r, err := c.lastRecord(ctx, au, id)
	if err != nil {
		return err
	}
	raws, err := au.Delete(id)
	if err != nil {
		return err
	}
	st := &appState{}
	var records [][]byte
	if r.Spec.ID != "" && r.Spec.Labels[plan.TasksLabel] == "" {
		if st.records, err = c.findRecordSource(ctx, au, ""); err == nil {
			records, err = c.signRecord(au, r)
		}
		if err != nil {
			return err
		}
	}
	if err := c.submitWithRecords(ctx, st, raws, records); err != nil {
		return err
	}
	return c.forgetLocalRecords(id)
}

// ReadRecords returns the stored records of one of an author's instances, oldest first.
func ReadRecords(ctx context.Context, c *Client, au *crdt.Author, id string) ([]crdt.Record, error) {
	_, err := c.loadRecords(ctx, au, id)
	return au.Records(id), err
}

// DeletedRecords returns the last records of the caller's deleted instances, newest first.
func (c *Client) DeletedRecords(ctx context.Context) ([]crdt.Record, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	return c.readDeletedRecords(ctx, au)
}

func (c *Client) readDeletedRecords(ctx context.Context, au *crdt.Author) ([]crdt.Record, error) {
	if au.NumDeletions() == 0 {
		return nil, nil
	}
	if _, err := c.loadRecords(ctx, au, ""); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(au.DeletedRecords(), func(r crdt.Record) bool { return r.Spec.Name == "" }), nil
}

// OpenRecordSecrets decrypts the values in a record, including a site's password and the schedule of backups. It needs
// the owner's own key.
func (c *Client) OpenRecordSecrets(r crdt.Record) (secrets []Secret, err error) {
	for _, s := range release.KeptValues([]crdt.Record{r}) {
		opened, err := c.openSecret(s)
		if err != nil {
			return nil, err
		}
		secrets = append(secrets, opened)
	}
	return secrets, nil
}

// eraseRecords replaces records of DeletedRecords by empty ones.
func (c *Client) eraseRecords(ctx context.Context, list []crdt.Record) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	source, err := c.findRecordSource(ctx, au, "")
	if err != nil {
		return err
	}
	var raws [][]byte
	for _, r := range list {
		r.Number, r.Spec, r.Secrets = r.Number+1, crdt.Spec{ID: r.Spec.ID}, nil
		more, err := au.SignRecord(r)
		if err = cmp.Or(err, source.dropFromThisMachine(r.Statements)); err != nil {
			return err
		}
		raws = append(raws, more...)
	}
	if !source.isInSwarm {
		return nil
	}
	return c.submitInBatches(ctx, raws)
}

// lastRecord returns the record that the deletion of an instance leaves.
func (c *Client) lastRecord(ctx context.Context, au *crdt.Author, id string) (crdt.Record, error) {
	last, err := c.Serving(ctx, au, api.Instance{ID: id})
	if err != nil {
		return crdt.Record{}, err
	}
	if spec, _ := FindSpec(au, id); spec.IsConfidential() { // see requireTrustedServing
		last = Serving{Spec: spec, Secrets: au.Secrets(id)}
	}
	r := crdt.Record{Number: 1, Author: au.Owner(), Time: au.Now(), Spec: last.Spec, Deleted: true}
	r.Spec.HeldFor = slices.Concat(r.Spec.HeldFor, last.Lacking)
	for _, s := range last.Secrets {
		r.Secrets = append(r.Secrets, crdt.SecretChange{Was: release.AsKept(s)})
	}
	return r, nil
}
