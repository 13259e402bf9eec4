package crdt

import (
	"strings"
	"testing"
	"unsafe"

	"github.com/formthefog/formation/crdt/stmt"
)

// Replicas of all versions must accept the same claims.
func TestSharedTextDecodesAsAString(t *testing.T) {
	var values [][]byte
	for head := range 256 { // every type, whole or cut short, and invalid UTF-8
		values = append(values, []byte{byte(head)}, []byte{byte(head), 'a'}, []byte{byte(head), 0xff})
	}
	for n := range 300 {
		values = append(values, stmt.AppendText(nil, strings.Repeat("x", n)))
	}
	for _, value := range values {
		body := append(stmt.AppendText(stmt.AppendMap(nil, 1), "T"), value...)
		var got struct{ T sharedText }
		var want struct{ T string }
		err, wantErr := stmt.Unmarshal(body, &got), stmt.Unmarshal(body, &want)
		if string(got.T) != want.T || (err == nil) != (wantErr == nil) {
			t.Fatalf("%x: got %q, %v, want %q, %v", value, got.T, err, want.T, wantErr)
		}
		// A decoder that passed a buffer of its own could overwrite the text later.
		if n := len(got.T); n > 0 && n < 256 && unsafe.StringData(string(got.T)) != &body[len(body)-n] {
			t.Fatalf("%x: the text does not point into the input", value)
		}
	}
}
