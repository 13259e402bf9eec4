package httppanics

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/formthefog/formation/internal/panics"
)

func TestContain(t *testing.T) {
	panics.LogTo(slog.New(slog.DiscardHandler))
	mux := http.NewServeMux()
	mux.HandleFunc("/before", func(http.ResponseWriter, *http.Request) { panic("before an answer") })
	mux.HandleFunc("/half", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = io.WriteString(w, "half")
		_ = http.NewResponseController(w).Flush()
		panic("within an answer")
	})
	mux.HandleFunc("/abort", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	mux.HandleFunc("/good", func(w http.ResponseWriter, _ *http.Request) {
		if err := http.NewResponseController(w).Flush(); err != nil {
			t.Errorf("flush: %v", err)
		}
		_, _ = io.WriteString(w, "good")
	})
	s := httptest.NewServer(Contain(mux, func(w http.ResponseWriter, err error) {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}))
	defer s.Close()
	for _, c := range []struct {
		path    string
		status  int // 0: the connection is cut
		whole   bool
		counted uint64
	}{
		{"/before", http.StatusInternalServerError, true, 1},
		{"/half", http.StatusOK, false, 1},
		{"/abort", 0, false, 0},
		{"/good", http.StatusOK, true, 0},
	} {
		before := panics.Counts()[panics.HTTP]
		res, err := s.Client().Get(s.URL + c.path)
		status := 0
		if err == nil {
			status = res.StatusCode
			_, err = io.ReadAll(res.Body)
			res.Body.Close()
		}
		if status != c.status || (err == nil) != c.whole {
			t.Errorf("%s: status %d, %v", c.path, status, err)
		}
		if n := panics.Counts()[panics.HTTP] - before; n != c.counted {
			t.Errorf("%s: counted %d, want %d", c.path, n, c.counted)
		}
	}
}
