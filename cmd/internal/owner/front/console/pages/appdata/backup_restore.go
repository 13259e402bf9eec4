package appdata

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// BackupRestore asks for the restore of a scheduled backup, or for its plan.
type BackupRestore struct {
	BackupRequest
	RestoreChoice
}

// downloadLifetime is how long a download waits for the user to agree to its plan.
const downloadLifetime = 15 * time.Minute

// heldDownload keeps the backup of the latest plan, so that its restore need not download it again.
type heldDownload struct {
	mu     sync.Mutex
	name   string
	backup *backups.Downloaded
	expiry *time.Timer // closes backup
}

// take returns the backup with this name, or nil. The caller must close it, or pass it to hold.
func (h *heldDownload) take(name string) *backups.Downloaded {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.name != name || !h.expiry.Stop() {
		return nil
	}
	return h.backup
}

func (h *heldDownload) hold(name string, d *backups.Downloaded) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.expiry != nil && h.expiry.Stop() {
		h.expiry.Reset(0)
	}
	h.name, h.backup, h.expiry = name, d, time.AfterFunc(downloadLifetime, func() {
		if err := d.Close(); err != nil {
			slog.Warn("free the space of a downloaded backup", "err", err)
		}
	})
}

func (r BackupRestore) downloadName(i api.Instance) string {
	return fmt.Sprintf("%s/%d/%s", i.ID, r.Slot, r.ID)
}

func (h *heldDownload) download(ctx context.Context, c *client.Client, i api.Instance, r BackupRestore) (d *backups.Downloaded, err error) {
	if d = h.take(r.downloadName(i)); d != nil {
		return d, nil
	}
	err = r.withBackup(ctx, c, i, func(l *backups.List, b backups.Listed) (err error) {
		d, err = l.Download(ctx, b, c.PackStore())
		return err
	})
	return d, err
}

func (r BackupRestore) plan(ctx context.Context, c *client.Client, i api.Instance, d *backups.Downloaded) (p *restore.Plan, shown RestoreTerms, err error) {
	to := restore.Target{Command: phrase.CommandLine("form", "restore", "--backup", r.ID, "--instance", r.App+"/"+strconv.Itoa(r.Slot))}
	if to.Scope, err = r.readScope(); err != nil {
		return nil, shown, err
	}
	if r.Scope != "" {
		to.Command += " --" + r.Scope
	}
	if p, err = restore.PlanScheduled(ctx, c, d, to); err != nil {
		return nil, shown, err
	}
	if p.Instance.ID != i.ID { // the backup names its target
		return nil, shown, usererr.Errorf(api.ExitFailed, "backup %s was made under the name %s; nothing was changed", r.ID, p.Name).
			Hint("to restore it here: %s --name %s", to.Command, i.Name)
	}
	return p, termsOf(p), nil
}

func termsOf(p *restore.Plan) RestoreTerms {
	return RestoreTerms{p.ReplacesDisk, p.ChangesPack, p.LeftOut.Why, p.Source.Name + " " + p.Source.Made.UTC().Format(time.RFC3339Nano)}
}

func (h *heldDownload) planRestore(ctx context.Context, c *client.Client, i api.Instance, r BackupRestore) (shown RestorePlan, _ error) {
	d, err := h.download(ctx, c, i, r)
	if err != nil {
		return shown, err
	}
	defer h.hold(r.downloadName(i), d)
	shown.Plan, err = planned.Collect(ctx, func(ctx context.Context) error {
		p, terms, err := r.plan(ctx, c, i, d)
		shown.Terms = terms
		if err == nil {
			p.DescribeReplacement(ctx)
		}
		return err
	})
	return shown, err
}

func (h *heldDownload) restore(ctx context.Context, c *client.Client, i api.Instance, r BackupRestore) (route.None, error) {
	d, err := h.download(ctx, c, i, r)
	if err != nil {
		return route.None{}, err
	}
	p, shown, err := r.plan(ctx, c, i, d)
	if err == nil {
		err = r.requireAgreed(i, shown)
	}
	if err == nil {
		_, err = restore.Apply(ctx, c, p)
	}
	return route.None{}, errors.Join(err, d.Close())
}
