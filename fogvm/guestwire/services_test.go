package guestwire

import (
	"cmp"
	"net/netip"
	"path"
	"testing"
)

func TestServiceAddressesStayWhenOthersJoin(t *testing.T) {
	mesh := netip.MustParsePrefix("10.128.0.0/9")
	alone, both := ServiceAddresses(mesh, "id", 0, []string{"web"}), ServiceAddresses(mesh, "id", 0, []string{"a", "web"})
	if alone[0] != both[1] || both[0] == both[1] || alone[0] == ServiceAddresses(mesh, "id", 1, []string{"web"})[0] || !alone[0].IsPrivate() {
		t.Errorf("alone %v, beside another %v", alone, both)
	}
	if mesh = netip.MustParsePrefix("172.16.0.0/12"); mesh.Contains(ServiceAddresses(mesh, "id", 0, []string{"web"})[0]) {
		t.Error("a service has an address of the mesh")
	}
}

func FuzzParseServiceFolders(f *testing.F) {
	f.Add("api=app db=.. web=a/b same=same =x y=")
	f.Fuzz(func(t *testing.T, text string) {
		folders := ParseServiceFolders(text)
		again := ParseServiceFolders(FormatServiceFolders(folders))
		for name, folder := range folders {
			if path.Dir(path.Join("/services", folder)) != "/services" {
				t.Errorf("accepted the folder %q", folder)
			}
			if cmp.Or(again[name], name) != folder {
				t.Errorf("the folder %q of %q returns as %q", folder, name, again[name])
			}
		}
	})
}
