package api

import (
	"context"
	"net/http"
	"net/url"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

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
		deleted := crdt.Spec{ID: id[:max(strings.LastIndexByte(id, '-'), 0)], Name: v.Name, Owner: caller.Owner}
		s.OnUse(Use{Caller: caller, Instance: deleted, Slot: v.Slot, Kind: UseErase, Action: "erase the volumes and checkpoints of the deleted"})
		return v, nil
	}
	return nil, Problemf(ExitNotFound, "this node has no volumes %.200q of a deleted instance of yours", id)
}

// DeletedVolumes is LeftVolumes, with the volumes of VMs that are still shutting down. An older node
// omits those.
func (c *Client) DeletedVolumes(ctx context.Context) ([]LeftVolumes, error) {
	return get[[]LeftVolumes](ctx, c, "/v1/volumes?stopping=true")
}

// EraseVolumes deletes volumes that DeletedVolumes lists, with their checkpoints. It needs
// plan.FeatureErase and the owner's own key.
func (c *Client) EraseVolumes(ctx context.Context, id string) error {
	_, err := send[LeftVolumes](ctx, c, http.MethodPost, "/v1/volumes/"+url.PathEscape(id)+"/erase", struct{}{})
	return err
}
