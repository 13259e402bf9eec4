package backuphost

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/replicas/backupjobs"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p/fair"
)

// checkPlaceTimeout ends the wait for a store that does not answer.
const checkPlaceTimeout = 25 * time.Second

func placeProblem(err error) error {
	if errors.Is(err, backupjobs.ErrNotAllowed) {
		return api.Problemf(api.ExitNotAllowed, "%v", err)
	}
	return api.Problemf(api.ExitFailed, "%v", err)
}

// CheckPlace implements api.Backups. Only a node that runs the instance writes anything for it.
func (b *Host) CheckPlace(ctx context.Context, spec appspec.Spec, p api.BackupPlace) (out api.CheckedPlace, err error) {
	claims := b.cfg.State.View().Claims(spec.ID)
	at := slices.IndexFunc(claims, func(c crdt.Claim) bool { return c.Node == stmt.KeyOf(b.cfg.Key) })
	if at < 0 {
		return out, api.Problemf(api.ExitNotFound, "%s does not run on this node", spec.Name)
	}
	address := place.Address(p)
	if err := b.refuseFolder(&spec); err != nil && !address.IsS3() {
		return out, placeProblem(err)
	}
	to, release, err := b.places.Open(address)
	if err != nil {
		return out, placeProblem(err)
	}
	defer release()
	ctx, cancel := context.WithTimeout(ctx, checkPlaceTimeout)
	defer cancel()
	err = series.Series{Place: to, Owner: spec.Owner, Instance: spec.ID, Slot: claims[at].Slot}.Probe(ctx)
	out.Versioned = place.IsVersioned(to)
	if err == nil && !address.IsS3() {
		out.Folder, out.SameDisk, err = b.places.Describe(address.To, b.cfg.Settings.Data)
		out.ByOperator = b.cfg.Settings.BackupDir != ""
	}
	if err != nil {
		return out, placeProblem(err)
	}
	return out, nil
}

// Limits of api.ProtoBackups. Each request keeps one object in memory.
const (
	maxFolderRequests        = 16
	maxFolderRequestsPerPeer = 8
	folderRequestTimeout     = 10 * time.Minute
)

// FolderHandler serves api.ProtoBackups. The instance may be gone, so the folder with the owner's key
// in its name is what entitles a caller.
func (b *Host) FolderHandler(peers serving.Streams) func(context.Context, peer.ID, net.Conn) {
	slots := fair.New(maxFolderRequests, maxFolderRequestsPerPeer)
	return func(ctx context.Context, from peer.ID, c net.Conn) {
		defer c.Close()
		ctx, cancel := context.WithTimeout(ctx, folderRequestTimeout)
		defer cancel()
		defer context.AfterFunc(ctx, func() { c.Close() })()
		var req api.BackupFolderRequest
		var folder place.Place
		var slot *fair.Place
		defer func() {
			if slot != nil {
				slots.Release(slot)
			}
		}()
		if !peers.AcceptRequest(from, c, &req, func() (err error) {
			caller := peers.Caller(from)
			if err := api.CheckStream(api.ProtoBackups, caller, peers.View(), nil); err != nil {
				return err
			}
			address := place.Address{To: req.Folder}
			if top, _, _ := strings.Cut(req.Name, "/"); top != caller.Owner.String() || !fs.ValidPath(req.Name) || address.IsS3() {
				return api.Problemf(api.ExitNotAllowed, "%.200q is not among your backups", req.Name)
			}
			if folder, _, err = b.places.Open(address); err != nil { // a folder needs no release
				return placeProblem(err)
			}
			if slot = slots.Acquire(from, cancel); slot == nil {
				return api.Problemf(api.ExitUnreachable, "the node serves too many requests for backups; try again")
			}
			return nil
		}) {
			return
		}
		data, err := useFolder(ctx, folder, req)
		reply := api.BackupFolderReply{Size: int64(len(data)), Missing: errors.Is(err, fs.ErrNotExist), TooLarge: errors.Is(err, place.ErrTooLarge)}
		if err != nil {
			reply.Error = err.Error()
		}
		if api.WriteHeader(c, reply) == nil {
			_, _ = c.Write(data) // it fails if the client is gone
		}
	}
}

func useFolder(ctx context.Context, folder place.Place, req api.BackupFolderRequest) ([]byte, error) {
	switch req.Verb {
	case api.BackupFolderGet:
		return folder.Get(ctx, req.Name, series.MaxIndex)
	case api.BackupFolderDelete:
		return nil, folder.Delete(ctx, req.Name)
	case api.BackupFolderList:
		list, err := folder.List(ctx, req.Name)
		if err != nil {
			return nil, err
		}
		return json.Marshal(list)
	}
	return nil, errors.New("the verb is not one of list, get and delete")
}
