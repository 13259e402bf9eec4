package formfile

import (
	"fmt"
	"strings"
	"testing"
)

func TestDomains(t *testing.T) {
	for lines, want := range map[string]string{
		"ENV SITE=Shop.Test\nDOMAIN $SITE hsts\nDOMAIN www.$SITE redirect=$SITE": "[shop.test hsts www.shop.test redirect=shop.test]",
		"DOMAIN shop.test:8080":             "port=8080",
		"DOMAIN a.test\nDOMAIN A.test hsts": "DOMAIN a.test is given twice",
	} {
		f, err := Parse("Formfile", []byte("NAME web\n"+lines+"\n"))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(f.Domains)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", lines, got, want)
		}
	}
}
