package run

import "testing"

func TestMountsAreChecked(t *testing.T) {
	for m, valid := range map[Mount]bool{
		{Kind: MountTmpfs, Path: "/tmp", Mode: 0o1777}: true,
		{Kind: MountCopy, Path: "/a", Source: "/b"}:    true,
		{Kind: MountSecret, Path: "/a", Source: "b"}:   true,
		{Kind: MountTmpfs, Path: "/"}:                  false,
		{Kind: MountTmpfs, Path: "/a", UID: -1}:        false,
		{Kind: MountCopy, Path: "/a", Source: "b"}:     false,
		{Kind: MountSecret, Path: "/a", Source: ".."}:  false,
		{Kind: MountSecret, Path: "/a", Source: "b/c"}: false,
		{Kind: "nfs", Path: "/a"}:                      false,
	} {
		if err := (Settings{Mounts: []Mount{m}}).Check(); (err == nil) != valid {
			t.Errorf("%#v: %v", m, err)
		}
	}
}
