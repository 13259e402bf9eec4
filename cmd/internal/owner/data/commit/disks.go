package commit

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// listCommittedLayers returns the images of the layers that commits have added to a pack, the topmost first.
func listCommittedLayers(ctx context.Context, c *client.Client, s *store.Store, pack string, root *rootnode.Root) (images []string, err error) {
	if root.Parent == nil {
		return nil, nil
	}
	if _, err := packs.Ensure(ctx, c, s, cid.MustParse(pack)); err != nil { // root was read by this name
		return nil, err
	}
	for at := root; at != nil && at.Parent != nil && len(images) < len(root.Layers); at = c.FindRoot(ctx, s, at.Parent.String()) {
		image, err := s.Path(root.Layers[len(images)])
		if err != nil {
			return nil, err
		}
		images = append(images, image)
	}
	return images, ctx.Err()
}

// noteOwnLayer tells the replica that the top layer of a pack has come from its disk. The release then leaves that disk
// as it is, also where the app has written since the reading.
func noteOwnLayer(ctx context.Context, c *client.Client, s *store.Store, r Request, root *rootnode.Root) error {
	if root.Run.IsEphemeral() {
		return nil
	}
	layer := root.Layers[0]
	image, err := s.Path(layer)
	if err != nil {
		return err
	}
	name := filepath.Base(image)
	if root.Run.Confidential != "" {
		name = hex.EncodeToString(layer.Verity)
	}
	if err := guests.Run(ctx, c, r.Instance, r.Replica, guestwire.ExecRequest{Argv: guestwire.NoteOwnLayerCommand(name)}, nil, io.Discard); err != nil {
		return usererr.Errorf(client.ExitCode(err), "nothing was committed, because the replica has not confirmed its changes: %w", err).Hint("run the command again")
	}
	return nil
}

// refuseConflicts fails if another replica has data at a path that the commit changes.
func refuseConflicts(ctx context.Context, c *client.Client, r Request, root *rootnode.Root, files build.ChangedFiles) error {
	i := r.Instance
	if r.KeepDisk || r.Replica.Slot < 0 || root.Run.IsEphemeral() {
		return nil
	}
	var lines bytes.Buffer
	for _, f := range files.Contents {
		if slices.ContainsFunc(root.Run.Ephemeral, func(p string) bool { return strings.HasPrefix(f.Path+"/", p+"/") }) {
			continue
		}
		if err := guestwire.WritePackFile(&lines, f); err != nil {
			return err
		}
	}
	others := slices.DeleteFunc(slices.Clone(i.Replicas), func(o api.Replica) bool { return o.Slot == r.Replica.Slot })
	slot, paths := ship.FindConflicts(ctx, c, i, ship.ListReplicasWithData(ctx, c, i, others), lines.Bytes())
	if len(paths) == 0 {
		return ctx.Err()
	}
	return usererr.Errorf(api.ExitFailed, "%s/%d: %s; nothing was committed", i.Name, slot, guestwire.DescribeConflicts(paths)).
		Hint("to let each replica keep its own version: {form commit %s --keep-disk}", r.Replica.Text).
		Hint("or delete those files in that replica, and commit again: {form ssh %s/%d}", i.Name, slot)
}

// checkEditsAtHand fails if a replica with copies cannot return to the disk that it had before a commit,
// because it has left its node since.
func checkEditsAtHand(ctx context.Context, c *client.Client, before api.Instance, disk string) error {
	i, err := c.API().Instance(ctx, before.ID)
	if err != nil || !i.HasCopies() {
		return err
	}
	for _, was := range before.Replicas {
		now, silent := c.VolumeReplica(ctx, i, was.Slot)
		if now.Node == was.Node && silent == nil {
			continue
		}
		disks, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
		if err != nil {
			return err
		}
		node := c.NodeName(ctx, was.Node)
		if !client.HasDisk(disks.Disks, now, disk) {
			e := usererr.Errorf(api.ExitFailed,
				"the committed pack does not run, and %s stays with it: the earlier disk of replica %d, with any edits, is on %s, which no longer runs the replica",
				i.Name, was.Slot, node)
			return hosting.HintMoveBack(ctx, c, e, i, was.Slot, was.Node, "").Hint("then return to that disk: {form disk restore %s %s}", i.Name, disk)
		}
	}
	return nil
}
