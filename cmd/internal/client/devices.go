package client

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// SetDevice lets a key act for the owner, or renames such a device.
func (c *Client) SetDevice(ctx context.Context, d crdt.Device) error {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	raws, err := au.SetDevice(d)
	switch {
	case errors.Is(err, crdt.ErrNotFound):
		return usererr.Errorf(api.ExitNotFound, "%w", err).Hint("to list your devices: form key device ls")
	case errors.Is(err, crdt.ErrInvalid):
		return usererr.Errorf(api.ExitUsage, "%w", err)
	case err != nil:
		return ExplainSignError("change a device", "", err)
	}
	_, err = c.API().Submit(ctx, raws)
	return err
}

// submitBatch is the number of statements per request. Even the largest statements then fit the
// size limit of a request.
const submitBatch = 64

// RemoveDevice revokes a device for good. It returns the IDs of the instances that had it as a
// delegate.
func (c *Client) RemoveDevice(ctx context.Context, key stmt.Key) (instances []string, err error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	raws, gone := au.RemoveDevice(key)
	if gone != nil && !errors.Is(gone, crdt.ErrNotFound) {
		return nil, ExplainSignError("remove a device", "", gone)
	}
	ids, more, err := au.Undelegate(key)
	switch {
	case err != nil:
		return nil, ExplainSignError("remove the device from the delegates", "", err)
	case gone != nil && len(ids) == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "%w", gone).Hint("to list your devices: form key device ls")
	}
	for batch := range slices.Chunk(append(raws, more...), submitBatch) {
		if _, err := c.API().Submit(ctx, batch); err != nil {
			return nil, err
		}
	}
	var names []string
	for _, s := range au.Instances() {
		if slices.Contains(ids, s.ID) {
			names = append(names, s.Name)
		}
	}
	if len(ids) > 0 {
		progress.Note(ctx, KindMembers, "the key is no longer a delegate of %s", strings.Join(names, ", "))
	}
	return ids, nil
}
