package api

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Verbs of a CheckpointRequest.
const (
	CheckpointTake   = "take"
	CheckpointReturn = "return" // at the replica's next start
	CheckpointDrop   = "drop"
	// CheckpointInherit gives the replica, at its next start, the LeftVolumes whose ID is Name.
	CheckpointInherit = "inherit"
	// CheckpointBind makes the checkpoint the data of a restore that the spec may then name. A standby answers
	// once it has its holder's binding.
	CheckpointBind = "bind"
)

// CheckpointRequest acts on a checkpoint of a replica on the answering node.
type CheckpointRequest struct {
	Slot int    `json:"slot"`
	Verb string `json:"verb"`
	Name string `json:"name"`
	Why  string `json:"why,omitempty"` // a note for people, with CheckpointTake

	WithDisk bool       `json:"with_disk,omitempty"` // CheckpointTake includes the replica's disk
	Disk     DiskTarget `json:"disk,omitzero"`       // CheckpointReturn and CheckpointBind restore that disk too

	Restore string `json:"restore,omitempty"` // its ID, with CheckpointBind
}

// DiskTarget says which disk of a replica a restore replaces.
type DiskTarget struct {
	Name string `json:"name"` // as Disk.Name
	Pack string `json:"pack"` // the CID of the pack that will run on it
	// Leaves is the instance's present pack, if the restore changes it. The node then waits for that change.
	Leaves string `json:"leaves,omitempty"`
}

const maxCheckpointNote = 200 // bytes

func (s *server) handleCheckpoint(r *http.Request, spec appspec.Spec, req CheckpointRequest) (any, error) {
	if len(req.Why) > maxCheckpointNote {
		return nil, Problemf(ExitUsage, "the note (why) has %d bytes; at most %d are allowed", len(req.Why), maxCheckpointNote)
	}
	return req, s.Guests.Checkpoint(r.Context(), spec.Owner, spec.ID, req)
}

// Checkpoint creates, restores or deletes a checkpoint on the answering node. Only the owner may
// call it. Disks lists the checkpoints.
func (c *Client) Checkpoint(ctx context.Context, id string, r CheckpointRequest) error {
	_, err := send[CheckpointRequest](ctx, c, http.MethodPost, instancePath(id)+"/checkpoints", r)
	return err
}

// LeftVolumes describes the volumes that a deleted instance left on a node.
type LeftVolumes struct {
	ID    string     `json:"id"`   // for CheckpointInherit
	Name  string     `json:"name"` // of the instance; empty if unknown
	Slot  int        `json:"slot"`
	Pack  string     `json:"pack"` // the pack that ran last; empty if unknown
	Bytes uint64     `json:"size_bytes"`
	Used  uint64     `json:"used_bytes"`
	Since *time.Time `json:"since"` // when the replica left the node
	Until *time.Time `json:"until"` // when the node deletes them at the latest
	// DiskBytes is the size of the replica's disk, if the node has kept that too. Bytes is 0 if it had no volumes.
	DiskBytes uint64 `json:"disk_bytes,omitempty"`
	// Stopping means that its VM has not left yet. Only then is it known whether the node keeps the disk.
	Stopping bool `json:"stopping,omitempty"`
	// Secrets names the secrets that the instance had. Volumes that version acb620b3 has left lack them.
	Secrets []string `json:"secrets,omitempty"`
	// Standby is true for a standby's copy, which may lack the last writes.
	Standby bool `json:"standby,omitempty"`
	// Epoch and Write are the last write that the volumes surely have, if they had copies. They compare
	// only among equal origins. Origin and Epoch are strings because they exceed the numbers of JSON.
	Origin uint64 `json:"origin,omitempty,string"`
	Epoch  uint64 `json:"epoch,omitempty,string"`
	Write  uint64 `json:"write,omitempty"`
}

func (s *server) handleLeftVolumes(r *http.Request) (any, error) {
	if r.URL.Query().Get("stopping") == "true" && s.Eraser != nil {
		list, err := s.Eraser.DeletedVolumes(CallerOf(r.Context()).Owner)
		return append([]LeftVolumes{}, list...), err
	}
	list := append([]LeftVolumes{}, s.Guests.LeftVolumes(CallerOf(r.Context()).Owner)...)
	if r.URL.Query().Get("standbys") != "true" { // a caller that has not asked could take such a copy for the holder's volumes
		list = slices.DeleteFunc(list, func(v LeftVolumes) bool { return v.Standby })
	}
	return list, nil
}

// LeftVolumes lists the volumes that the caller's deleted instances left on the answering node, with a
// standby's copies.
func (c *Client) LeftVolumes(ctx context.Context) ([]LeftVolumes, error) {
	return get[[]LeftVolumes](ctx, c, "/v1/volumes?standbys=true")
}

// Eraser deletes the volumes of deleted instances before they expire.
type Eraser interface {
	// DeletedVolumes is Guests.LeftVolumes, with the volumes of VMs that are still shutting down.
	DeletedVolumes(owner stmt.Key) ([]LeftVolumes, error)
	// EraseVolumes deletes one of those, with its checkpoints, once its VM has ended.
	EraseVolumes(ctx context.Context, owner stmt.Key, id string) error
}

// UseErase is the kind of the event that volumes were erased.
const UseErase = "volumes-erased"

func (s *server) handleEraseVolumes(r *http.Request) (any, error) {
	caller, id := CallerOf(r.Context()), r.PathValue("volumes")
	var list []LeftVolumes
	if s.Eraser != nil {
		var err error
		if list, err = s.Eraser.DeletedVolumes(caller.Owner); err != nil {
			return nil, err
		}
	}
	for _, v := range list {
		if v.ID != id {
			continue
		}
		if err := s.Eraser.EraseVolumes(r.Context(), caller.Owner, id); err != nil {
			return nil, err
		}
		deleted := appspec.Spec{ID: id[:max(strings.LastIndexByte(id, '-'), 0)], Owner: caller.Owner, Name: v.Name}
		s.OnUse(Use{Caller: caller, Instance: deleted, Slot: v.Slot, Kind: UseErase, Action: "erase the volumes and checkpoints of the deleted"})
		return v, nil
	}
	return nil, Problemf(ExitNotFound, "this node has no volumes %.200q of a deleted instance of yours", id)
}

// DeletedVolumes is LeftVolumes, with the volumes of VMs that are still shutting down.
func (c *Client) DeletedVolumes(ctx context.Context) ([]LeftVolumes, error) {
	return get[[]LeftVolumes](ctx, c, "/v1/volumes?stopping=true")
}

// EraseVolumes deletes volumes that DeletedVolumes lists, with their checkpoints. It needs
// the owner's own key.
func (c *Client) EraseVolumes(ctx context.Context, id string) error {
	_, err := send[LeftVolumes](ctx, c, http.MethodPost, "/v1/volumes/"+url.PathEscape(id)+"/erase", struct{}{})
	return err
}
