package api

import (
	"net/http"
	"strings"
	"testing"
)

func requestWithKey(t *testing.T, r route, url, id, key string) int {
	t.Helper()
	path := strings.NewReplacer("{id}", id, "{cid}", "none", "{key}", "none").Replace(r.path)
	req, err := http.NewRequest(r.method, url+path, strings.NewReader("{"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set(keyHeader, key)
	req.Header.Set(ownerHeader, ownerKey.String())
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.StatusCode
}

func TestNamingAKeyOnlyTakesRightsAway(t *testing.T) {
	for _, way := range []string{"socket", "web"} {
		f, _, url := serve(t, everyCaller[way])
		f.uses = make(chan Use, 1000)
		id := f.createWithDevices()
		for _, name := range strings.Fields("owner" + everyLimitedKey) {
			for _, r := range new(server).routes() {
				want := isAdmitted(t, r.path, r.access, way) && (name == "owner" || r.access != shipper && isAdmitted(t, r.path, r.access, name))
				if got := requestWithKey(t, r, url, id, everyCaller[name].Signer().String()); (got != http.StatusForbidden) != want {
					t.Errorf("%s %s by %s as %s: %d", r.method, r.path, way, name, got)
				}
			}
		}
		for len(f.uses) > 0 {
			if u := <-f.uses; !u.Caller.Signer().IsZero() {
				t.Errorf("an event names a key that has not signed: %+v", u.Caller)
			}
		}
	}
}

func TestAnInvalidKeyDoesNotCountAsNoKey(t *testing.T) {
	_, _, url := serve(t, Caller{Local: true})
	if got := requestWithKey(t, route{method: "GET", path: "/v1/node/refusals"}, url, "", "x"); got != http.StatusBadRequest {
		t.Errorf("the status is %d", got)
	}
}
