package crdt

import (
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

func TestAnOwnersFenceNarrowsItsInstances(t *testing.T) {
	quota, below := stmt.Quota{Replicas: 4}, fence.Fence{Egress: "*.a.test"}
	for name, tt := range map[string]struct {
		owners fence.Fence
		spec   appspec.Spec
		want   fence.Fence
		quota  stmt.Quota
	}{
		"an open instance": {fence.Closed, appspec.Spec{}, fence.Closed, quota},
		"a wider list": {below, appspec.Spec{
			Fence: fence.Fence{Egress: "b.test,x.a.test", Expires: 9},
		}, fence.Fence{Egress: "x.a.test", Expires: 9}, quota},
		"only the label":     {below, appspec.Spec{Labels: map[string]string{fence.Label: fence.Kept}}, fence.Closed, quota},
		"an unreadable list": {fence.Fence{Egress: "a.test:443"}, appspec.Spec{}, fence.Fence{Egress: fence.None}, stmt.Nothing},
	} {
		t.Run(name, func(t *testing.T) {
			w, olga, _ := confidentialWorld(t)
			tt.spec.Name = "box"
			id := w.createSpec(olga, tt.spec)
			w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner, Quota: quota}.WithFence(tt.owners))
			v := w.merged().View()
			if s, _ := v.Instance(id); s.EnforcedFence() != tt.want || s.Labels[fence.Label] != fence.Kept {
				t.Errorf("the fence is %+v, and the labels are %v", s.EnforcedFence(), s.Labels)
			}
			if q, _ := v.Quota(pub("olga")); q != tt.quota {
				t.Errorf("the quota is %+v", q)
			}
		})
	}
}
