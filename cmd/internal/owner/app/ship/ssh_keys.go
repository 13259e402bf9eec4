package ship

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ChooseSSHKeys turns the keys of a request into all keys that an instance has afterwards (decision 44).
// A limited key only adds to them, or its ship would lock the owner out.
func (w *Settings) ChooseSSHKeys(ctx context.Context, c *client.Client, before appspec.Spec) error {
	key, err := c.Key()
	if err != nil || w.KeepSSHKeys {
		return err
	}
	var listed, removed, kept []string
	if c.Config().SSHKeys != nil {
		if listed, removed, err = c.Config().SSHKeys(); err != nil {
			return err
		}
	}
	if !c.Config().ActsFor.IsZero() && c.Config().ActsFor != stmt.KeyOf(key) {
		if _, isUp := w.Env.Set[appinfo.ProjectVariable]; isUp { // form up adds no keys of such a kit
			listed = nil
		}
		w.SSHKeys, w.kitKeys = lists.Unique(slices.Concat(before.SSHKeys, listed, w.SSHKeys)), before.KitKeys
		return nil
	}
	derived, err := keystore.SSHKey(key)
	if err != nil {
		return err
	}
	own, err := keystore.AuthorizedKey(derived)
	if err != nil {
		return err
	}
	mark := func(line string) string { // a delegate must not make its own key last
		mac := hmac.New(sha256.New, key.Seed())
		mac.Write([]byte("formation SSH key of a kit\x00" + line))
		return fmt.Sprintf("%.16x", mac.Sum(nil))
	}
	isMarked := func(line string) bool { return slices.Contains(before.KitKeys, mark(line)) }
	for _, line := range appinfo.MissingFrom(before.SSHKeys, slices.Concat(listed, removed)) {
		if w.SSHKeys == nil && isMarked(line) {
			kept = append(kept, line)
		}
	}
	all := joinKeys(own, slices.Concat(listed, kept, w.SSHKeys))
	lost := appinfo.MissingFrom(before.SSHKeys, all)
	if len(lost)+len(appinfo.MissingFrom(all, before.SSHKeys)) == 0 {
		all = before.SSHKeys // another order would restart the replicas
	}
	w.SSHKeys, w.kitKeys = all, nil
	for _, line := range all {
		if isMarked(line) || slices.Contains(listed, line) {
			w.kitKeys = append(w.kitKeys, mark(line))
		}
	}
	for _, r := range readers.ListKeys(nil, appspec.Spec{SSHKeys: kept}) {
		progress.Note(ctx, KindInherited, "%s keeps the SSH key %s of another kit\nhint: to remove such keys: {form update %[1]s --ssh-key none}",
			before.Name, r.Name)
	}
	for _, r := range readers.ListKeys(nil, appspec.Spec{SSHKeys: lost}) {
		progress.Note(ctx, KindInherited, "%s loses the SSH key %s, which neither --ssh-key nor this kit names", before.Name, r.Name)
	}
	return nil
}

// joinKeys returns own followed by the other keys, without duplicates.
func joinKeys(own string, others []string) []string {
	return lists.Unique(append([]string{own}, others...))
}
