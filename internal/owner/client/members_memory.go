package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/store/whole"
)

// The removal of an owner replaces the statement with its quota. So the caller's kit remembers the quota.

// RememberQuota records an owner's present limits for RecallQuota. A failure is only a warning.
func (c *Client) RememberQuota(ctx context.Context, owner stmt.Key, q api.Quota) {
	if c.cfg.QuotasDir == "" || c.cfg.Keyless {
		return
	}
	if err := c.writeQuota(ctx, owner, q); err != nil {
		progress.Warn(ctx, KindMembers, "the kit cannot remember the limits of %s: %v", owner.Short(), err)
	}
}

func (c *Client) writeQuota(ctx context.Context, owner stmt.Key, q api.Quota) error {
	file, err := c.quotaFile(ctx, owner)
	if err != nil {
		return err
	}
	text, err := json.Marshal(q)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(c.cfg.QuotasDir, 0o700); err != nil {
		return err
	}
	return whole.Write(file, text, 0o600)
}

// RecallQuota returns the limits that an owner had when the caller last set them or removed the owner.
// A failure is only a warning.
func (c *Client) RecallQuota(ctx context.Context, owner stmt.Key) (q api.Quota, isKnown bool) {
	if c.cfg.QuotasDir == "" {
		return q, false
	}
	var text []byte
	file, err := c.quotaFile(ctx, owner)
	if err == nil {
		text, err = os.ReadFile(file)
	}
	if err == nil {
		err = json.Unmarshal(text, &q)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		progress.Warn(ctx, KindMembers, "cannot read the earlier limits of %s: %v", owner.Short(), err)
	}
	return q, err == nil
}

// ForgottenQuota returns the limits that the kit remembers of a removed owner, if the network would admit that owner
// without any.
func (c *Client) ForgottenQuota(ctx context.Context, owner stmt.Key) (none api.Quota, _ error) {
	if previous, _, err := c.PreviousQuota(ctx, owner); err != nil || previous != none {
		return none, err
	}
	if q, isKnown := c.RecallQuota(ctx, owner); isKnown {
		return q, nil
	}
	return none, nil
}

func (c *Client) quotaFile(ctx context.Context, owner stmt.Key) (string, error) {
	network, err := c.Network(ctx)
	return filepath.Join(c.cfg.QuotasDir, fmt.Sprintf("%s-%s.json", network, owner)), err
}
