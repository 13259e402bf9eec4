package projectbackup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// KeepOnly drops the backups of other projects from a list.
func KeepOnly(l *backups.List, project string) {
	l.Backups = slices.DeleteFunc(slices.Clone(l.Backups), func(b backups.Listed) bool { return !belongsTo(project, b.Name, b.Manifest().Env) })
}

// choice has the backups from which one instance returns.
type choice struct {
	backups []backups.Listed // one for each replica that has data; never empty
	// hidden and newest are the IDs between which the owner must decide, because an instance began empty.
	hidden, newest []string
	isNamed        bool     // the owner has named one of the backups
	lacking        []string // replicas without a backup
}

func (ch choice) name() string { return ch.backups[0].Name }

// chooseBackups returns a choice for each instance of a project, and the instances and replicas without backups.
// ids are backups to take instead of the newest ones.
func chooseBackups(ctx context.Context, l backups.List, project string, ids []string) (all []choice, lacking []string, err error) {
	for _, b := range l.Backups {
		if b.Name == "" {
			progress.Warn(ctx, client.KindBackup, "backup %s of %s may belong to the project, and cannot be read: %s", b.ID, b.Replica(), b.Problem)
		}
	}
	KeepOnly(&l, project)
	if _, err := l.Select(ids...); err != nil {
		return nil, nil, err
	}
	isNamed := func(b backups.Listed) bool { return slices.Contains(ids, b.ID) }
	for len(l.Backups) > 0 {
		// A service may have joined or left a VM. The newest backup tells where it runs.
		first := slices.MaxFunc(l.Backups, func(a, b backups.Listed) int { return a.Made.Compare(b.Made) })
		if at := slices.IndexFunc(l.Backups, isNamed); at >= 0 {
			first = l.Backups[at]
		}
		isPart := func(b backups.Listed) bool {
			return slices.Contains(first.Names(), b.Name) || slices.Contains(b.Names(), first.Name) && !first.Manifest().NoVolumes
		}
		own := l
		own.Backups = slices.DeleteFunc(slices.Clone(l.Backups), func(b backups.Listed) bool {
			return !isPart(b) || !slices.Contains(b.Names(), first.Name) && b.Manifest().NoVolumes
		})
		ch, err := chooseForInstance(own, first, isNamed)
		if err != nil {
			return nil, nil, err
		}
		all, l.Backups = append(all, ch), slices.DeleteFunc(l.Backups, isPart)
	}
	all, lacking = keepMembers(ctx, all)
	slices.SortFunc(all, func(a, b choice) int { return cmp.Compare(a.name(), b.name()) })
	return all, lacking, requireDecided(all, ids)
}

func chooseForInstance(l backups.List, first backups.Listed, isNamed func(backups.Listed) bool) (ch choice, err error) {
	m := first.Manifest()
	for slot := range appspec.MaxReplicas {
		hasOwnData := slot < m.Replicas && m.HasData() && m.Spec().Partition != appspec.PartitionFence
		if !hasOwnData && slot != first.Slot {
			continue
		}
		one := l
		one.KeepOnly(client.Ref{Slot: slot})
		switch named := slices.DeleteFunc(slices.Clone(one.Backups), func(b backups.Listed) bool { return !isNamed(b) }); {
		case len(named) > 1:
			return ch, usererr.Errorf(api.ExitUsage, "--backup names %s and %s, which both belong to %s", named[0].ID, named[1].ID, named[0].Replica()).
				Hint("omit one of them")
		case len(named) == 1:
			ch.backups, ch.isNamed = append(ch.backups, named[0]), true
		case len(one.Backups) == 0:
			ch.lacking = append(ch.lacking, fmt.Sprintf("%s/%d", first.Name, slot))
		default:
			b := backups.FindNewest(one.Backups)
			if hidden, ok := one.FindHidden(b); ok {
				ch.hidden, ch.newest = append(ch.hidden, hidden.ID), append(ch.newest, b.ID)
			}
			ch.backups = append(ch.backups, b)
		}
	}
	if len(ch.backups) == 0 {
		return ch, usererr.Errorf(api.ExitFailed, "backup %s belongs to %s, which is no valid replica", first.ID, first.Replica()).
			Hint("delete it with {form backups rm}")
	}
	return ch, nil
}

// keepMembers drops the services that had left the project by its latest backup.
func keepMembers(ctx context.Context, all []choice) (kept []choice, lacking []string) {
	var latest time.Time
	members := map[string]string{}
	for _, ch := range all {
		if b := ch.backups[0]; len(listMembers(b)) > 0 && !b.Made.Before(latest) {
			if b.Made.After(latest) {
				clear(members)
			}
			latest = b.Made
			maps.Copy(members, listMembers(b))
		}
	}
	for _, ch := range all {
		b := ch.backups[0]
		if !ch.isNamed && b.Made.Before(latest) && !slices.ContainsFunc(b.Names(), func(name string) bool { return members[name] != "" }) {
			progress.Warn(ctx, client.KindRestore, "%s had left the project, so it does not return\nhint: to include it, add --backup %s", b.Name, b.ID)
			continue
		}
		for _, name := range b.Names() {
			delete(members, name)
		}
		kept, lacking = append(kept, ch), append(lacking, ch.lacking...)
	}
	return kept, append(lacking, slices.Sorted(maps.Keys(members))...)
}

func listMembers(b backups.Listed) map[string]string {
	return cmp.Or(b.Manifest().Schedule, &backup.Schedule{}).Project
}

func requireDecided(all []choice, ids []string) error {
	var undecided []string
	hidden, newest := slices.Clone(ids), slices.Clone(ids)
	for _, ch := range all {
		if len(ch.hidden) > 0 {
			undecided, hidden, newest = append(undecided, ch.name()), append(hidden, ch.hidden...), append(newest, ch.newest...)
		}
	}
	if len(undecided) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s started without the earlier data before the newest backups were made; nothing was changed",
		strings.Join(undecided, ", ")).
		Hint("add --backup %s for the last backups of the earlier data", strings.Join(hidden, ",")).
		Hint("or add --backup %s for the newest", strings.Join(newest, ","))
}
