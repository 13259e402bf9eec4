package backup

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
)

func FuzzSchedule(f *testing.F) {
	valid, err := json.Marshal(Schedule{"db", 60, series.Keep{Last: 1}, place.Address{To: "s3://bucket/a", Endpoint: "https://s3.test", AccessKey: "a", SecretKey: "b"}, make([]byte, 32), map[string]string{"blog-db": "id"}, false, time.Unix(1, 0)})
	if _, parseErr := ParseSchedule(valid, "db"); err != nil || parseErr != nil {
		f.Fatal(err, parseErr)
	}
	if _, err := ParseSchedule(valid, "clone"); err == nil || !strings.Contains(err.Error(), "belongs to") {
		f.Fatalf("the schedule of another instance gives %v", err)
	}
	f.Add(valid)
	f.Fuzz(func(t *testing.T, value []byte) {
		if s, err := ParseSchedule(value, "db"); err == nil && (s.Every() < MinEvery || len(s.Key) != len(series.Key{}) || s.Keep == series.Keep{} || s.Place.To == "") {
			t.Fatalf("accepted %+v", s)
		}
	})
}
