package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
)

// The removal of an owner replaces the statement with its quota. So the caller's kit remembers the quota.

// RememberQuota records an owner's present limits for RecallQuota. A failure is only a warning.
func RememberQuota(ctx context.Context, c *client.Client, owner stmt.Key, q api.Quota) {
	if c.Config().QuotasDir == "" || c.Config().Keyless {
		return
	}
	if err := writeQuota(ctx, c, owner, q); err != nil {
		progress.Warn(ctx, client.KindMembers, "the kit cannot remember the limits of %s: %v", owner.Short(), err)
	}
}

func writeQuota(ctx context.Context, c *client.Client, owner stmt.Key, q api.Quota) error {
	file, err := quotaFile(ctx, c, owner)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(c.Config().QuotasDir, 0o700); err != nil {
		return err
	}
	return jsonfile.Write(file, q)
}

// RecallQuota returns the limits that an owner had when the caller last set them or removed the owner.
// A failure is only a warning.
func RecallQuota(ctx context.Context, c *client.Client, owner stmt.Key) (q api.Quota, isKnown bool) {
	if c.Config().QuotasDir == "" {
		return q, false
	}
	file, err := quotaFile(ctx, c, owner)
	if err == nil {
		err = jsonfile.Read(file, &q)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		progress.Warn(ctx, client.KindMembers, "cannot read the earlier limits of %s: %v", owner.Short(), err)
	}
	return q, err == nil
}

// ForgottenQuota returns the limits that the kit remembers of a removed owner, if the network would admit that owner
// without any.
func ForgottenQuota(ctx context.Context, c *client.Client, owner stmt.Key) (none api.Quota, _ error) {
	if previous, _, err := PreviousQuota(ctx, c, owner); err != nil || previous != none {
		return none, err
	}
	if q, isKnown := RecallQuota(ctx, c, owner); isKnown {
		return q, nil
	}
	return none, nil
}

func quotaFile(ctx context.Context, c *client.Client, owner stmt.Key) (string, error) {
	network, err := c.Network(ctx)
	return filepath.Join(c.Config().QuotasDir, fmt.Sprintf("%s-%s.json", network, owner)), err
}
