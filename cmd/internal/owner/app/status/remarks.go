package status

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Remark is a note of form status.
type Remark struct {
	Text string
	Hint advice.Text // may be nil
}

// Message returns the remark with its hint.
func (r Remark) Message() advice.Text {
	if r.Hint == nil {
		return advice.FromSentence(r.Text)
	}
	return advice.Textf("%s\nhint: %s", advice.FromSentence(r.Text), r.Hint)
}

// FailureHint tells how to find out why an instance has failed, or cannot be reached. It is empty otherwise.
func FailureHint(c *client.Client, i api.Instance) advice.Text {
	switch {
	case i.Code == codes.NoIngress:
		return IngressRemedy
	case i.Status != api.StatusFailure:
		return nil
	case appinfo.HasLog(i), i.Code == codes.OverQuota:
		return NotReadyHint(c, i)
	}
	return advice.Textf("to see why: {form explain %s}", i.Name)
}

// NotReadyHint is LogHint, unless the quota is the cause, of which the app's output tells nothing.
func NotReadyHint(c *client.Client, i api.Instance) advice.Text {
	if i.Code == codes.OverQuota {
		return edit.QuotaRemedy
	}
	return c.LogHint(i)
}

// Hints tell what to do about an instance that is refused, or lacks its pack or its key. They are valid
// also beside an error.
func Hints(ctx context.Context, c *client.Client, i api.Instance) ([]advice.Text, error) {
	hints, err := hosting.RefusalHints(ctx, c, i)
	return slices.Concat(hints, packs.FetchHints(i), keyholder.Hints(ctx, c, i)), err
}

// Remarks tell what protects an instance's data, which replicas are fake or not restored, and which nodes it has not left yet.
func Remarks(i api.Instance, nodeName func(stmt.Key) string) []Remark {
	all := remarksOnCopies(i)
	if appinfo.LacksIngress(i) && len(i.Spec.Domains) > 0 {
		all = append(all, Remark{i.Name + ": no ingress serves its domains", IngressRemedy})
	}
	f := i.Spec.Fence
	if i.Expired {
		all = append(all, Remark{i.Name + ": " + f.String(), client.StartRemedy(i)})
	} else if !f.IsZero() {
		all = append(all, Remark{Text: i.Name + ": " + f.String()})
	}
	if i.Spec.Paused {
		all = append(all, Remark{i.Name + ": it is paused", advice.Textf("to resume it: {form start %s}", i.Name)})
	}
	for _, r := range i.Replicas {
		state := map[bool]string{true: "asleep", false: "awake"}[r.Asleep]
		if r.WokenBy != "" && i.Spec.Sleep != 0 {
			all = append(all, Remark{Text: fmt.Sprintf("%s: replica %d is %s, and was last woken by %s", i.Name, r.Slot, state, r.WokenBy)})
		} else if r.Asleep {
			all = append(all, Remark{Text: fmt.Sprintf("%s: replica %d is asleep", i.Name, r.Slot)})
		}
	}
	if i.NewerKernel != "" {
		all = append(all, Remark{i.Name + ": its base is outdated; the network has the kernel " + i.NewerKernel, UpgradeRemedy(i)})
	}
	for _, r := range FakeReplicas(i) {
		all = append(all, Remark{Text: fmt.Sprintf("%s: replica %d is fake: its node %s starts no VMs", i.Name, r.Slot, nodeName(r.Node))})
	}
	for _, r := range i.Replicas {
		if appinfo.RunsWithoutRestore(i, r) {
			all = append(all, Remark{fmt.Sprintf("the restore of %s/%d is not confirmed, so it may run with its earlier data", i.Name, r.Slot),
				advice.Textf("if the restore was interrupted, repeat it, or withdraw it: {form start %s}", i.Name)})
		}
	}
	for _, k := range i.Spec.Leaving {
		all = append(all, Remark{fmt.Sprintf("%s is still leaving %s, which may be able to read it until then", i.Name, nodeName(k)),
			advice.Textf("to finish, repeat: {form update %s --on …}", i.Name)})
	}
	return all
}

// remarksOnCopies leaves out what the instance's reason says.
func remarksOnCopies(i api.Instance) (all []Remark) {
	switch {
	case slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.HolderAbsent }): // the copies stay until a holder ends them
	case appinfo.LacksCopies(i) && i.Spec.Replicate == appspec.ReplicateOff:
		return []Remark{{Text: i.Name + ": its copies are off, so its data exists on one node only"}}
	case appinfo.LacksCopies(i):
		all = append(all, Remark{i.Name + ": its data exists on one node only", CopiesRemedy(i)})
	}
	for _, p := range i.Protection {
		if appinfo.RisksNothing(i, p) && !p.HolderAbsent && !p.Waiting {
			continue
		}
		name, text := i.Name, p.Text
		if len(i.Protection) > 1 {
			name += "/" + strconv.Itoa(p.Slot)
		}
		if p.Automatic && !p.HolderAbsent && !p.Waiting {
			text += ", and a standby would take over by itself"
		}
		if isReason := len(i.Protection) == 1 && i.Status != api.StatusSuccess && (p.Waiting || p.HolderAbsent); !isReason {
			all = append(all, Remark{name + ": " + text, standbyRemedy(i, p)})
		}
	}
	return all
}

// standbyRemedy is empty unless a replica runs with no standby in step.
func standbyRemedy(i api.Instance, p api.Protection) advice.Text {
	switch {
	case p.InStep > 0 || p.Epoch == 0 || p.HolderAbsent || p.Waiting:
		return nil
	case p.OverQuota:
		return edit.QuotaRemedy
	case len(p.Copies) > 0:
		return advice.Textf("to see how far its standbys are: {form inspect %s}", i.Name)
	case len(i.Spec.Operators) > 0:
		return advice.Textf("only its named hosts may keep a copy; to name a further one: {form update %s --on NODE,…}", i.Name)
	}
	return advice.Textf("to give it a standby, add a node: {form node add USER@HOST}; or save its data: {form backups create %s}", i.Name)
}

// FakeReplicas returns the replicas whose nodes start no VMs.
func FakeReplicas(i api.Instance) []api.Replica {
	return slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool { return r.Accel == nil || *r.Accel != "fake" })
}

// UpgradeRemedy tells how an instance gets a newer kernel.
func UpgradeRemedy(i api.Instance) advice.Text {
	return advice.Textf("to restart it with that kernel and its present disk: {form upgrade %s}", i.Name)
}
