package compose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/image"
)

func TestDomainsLeadToTheServiceAndLeaveItsPackAlone(t *testing.T) {
	for keys, want := range map[string]string{
		"x-formation: {domain: Shop.Test}":                                      "[shop.test port=80]",
		"ports: ['8080:81']\n    x-formation: {domain: shop.test}":              "[shop.test]",
		"ports: [82, 81]\n    x-formation: {domain: shop.test}":                 "[shop.test port=82]",
		"ports: [82, 81]\n    x-formation: {public: 81, domain: shop.test}":     "[shop.test]",
		"x-formation: {domain: [a.test/api port=9000, b.test redirect=a.test]}": "[a.test/api port=9000 b.test redirect=a.test]",
	} {
		r := releaseOf(t, keys, nil)
		expectEqual(t, keys, fmt.Sprint(r.Domains), want)
		before, _, _ := strings.Cut(keys, "domain:")
		expectEqual(t, "the pack of "+keys, r.Run, releaseOf(t, before+"}", nil).Run)
	}
}

func TestMistakesInDomainsHaveALine(t *testing.T) {
	for keys, want := range map[string]string{
		"x-formation: {domain: shop}":                                                   "4: error: …not a full DNS name",
		"x-formation: {domain: {host: a.test}}":                                         "4: error: …as text",
		"x-formation: {domain: [a.test, A.test]}":                                       "4: error: …twice",
		"x-formation: {domain: a.test}\n  x: {image: x, x-formation: {domain: a.test}}": "5: error: …web has a.test too",
	} {
		expectFindings(t, loadProject(t, web+keys, nil).Findings, "compose.yaml:"+want)
	}
}

func TestADomainOfASharedVMReachesItsOwnService(t *testing.T) {
	for portsOfA, want := range map[string]string{"[80]": "[b.test port=81] [{80 tcp", "[81]": "both use port 81"} {
		p := loadProject(t, sharingFile("a: {volumes: [aa:/x], ports: "+portsOfA+"}", "b: {volumes: [aa:/x], expose: [81], x-formation: {domain: b.test}}"), nil)
		var parts []Part
		for _, s := range p.Services {
			img := &image.Image{Name: "app"}
			img.Config.Cmd = []string{"/app"}
			r, err := s.NewRelease(img)
			check(t, err)
			parts = append(parts, Part{Release: r})
		}
		r, _, err := p.ListInstances()[0].Combine(parts)
		got := fmt.Sprint(err)
		if err == nil && r.exposesTCP(81) {
			got = fmt.Sprint(r.Domains, r.Run.Expose)
		}
		if !strings.Contains(got, want) {
			t.Errorf("beside the ports %s: got %s, want %s", portsOfA, got, want)
		}
	}
}
