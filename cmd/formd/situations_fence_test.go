package main_test

import (
	"context"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

func (s *situation) rootFencesOwner() {
	ctx, root, owner := context.Background(), s.nodes[0], stmt.KeyOf(keyOf(laptop))
	admit := func(r api.AdmitRequest) {
		m, err := root.api.AdmitMember(ctx, owner, r)
		s.require(err == nil && m.Quota == r.Quota, "the member is %+v (%v)", m, err)
	}
	expect := func(want fence.Fence) {
		s.must(retry(s.checkAgreement))
		s.await(func(f *form) error {
			guests := s.listGuests()[f.instance.ID]
			if len(guests) != 1 || guests[0].Fence != want || f.instance.Status != api.StatusSuccess {
				return fmt.Errorf("want one guest with %q: %+v", want, f.instance)
			}
			return nil
		})
		s.writeAndCheckRows(s.holder())
	}
	limit := fence.Fence{Egress: "a.test", Isolated: true}
	s.shipAndAwaitStandbys(2)
	admit(api.AdmitRequest{Role: string(stmt.RoleOperator), Fence: &limit})
	expect(limit)

	s.must(s.run((*form).removeFence))
	s.must(s.run((*form).shipFiles))
	err := s.run(func(f *form) error {
		_, err := admin.AdmitFenced(f.ctx, f.client, owner, api.AdmitRequest{}, fence.Change{Egress: new(fence.Any)})
		return err
	})
	s.require(client.ExitCode(err) == api.ExitNotAllowed, "the owner widens its own fence: %v", err)
	expect(limit)

	_, err = root.api.RemoveMember(ctx, owner)
	s.must(err)
	admit(api.AdmitRequest{Role: string(stmt.RoleOperator), Quota: api.Quota{Replicas: 5}})
	s.must(root.state.SetBudget(ctx, owner, 0))
	expect(limit)
	for _, raw := range root.state.MemberStatements(owner) {
		var plain struct {
			Key   stmt.Key   `cbor:"key"`
			Quota stmt.Quota `cbor:"quota"`
		}
		st, err := stmt.Reread(raw)
		s.must(err)
		s.must(stmt.Unmarshal(st.Body, &plain))
		s.require(plain.Key != owner || len(st.Via) > 0 || plain.Quota == stmt.Nothing, "a reader that ignores the fence finds the quota %+v", plain.Quota)
	}

	admit(api.AdmitRequest{Fence: &fence.Fence{}})
	expect(fence.Fence{})
}
