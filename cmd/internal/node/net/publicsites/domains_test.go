package publicsites

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/wg/ingress"
)

// loopbackDialer reaches every replica on this machine.
type loopbackDialer struct{}

func (loopbackDialer) Dial(ctx context.Context, _, network string, port int) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, fmt.Sprint("127.0.0.1:", port))
}

func TestAnIngressNoticesThatNothingAnswersOnADomainsPort(t *testing.T) {
	t.Parallel()
	l := nodetest.OccupyPort(t)
	s := ingress.Service{Port: int(listenAddress(l).Port()), Replicas: []ingress.Replica{{ID: "r"}}}
	if problem := findPortProblem(t.Context(), loopbackDialer{}, s); problem != "" {
		t.Errorf("with a listener: %s", problem)
	}
	l.Close()
	if problem := findPortProblem(t.Context(), loopbackDialer{}, s); !strings.Contains(problem, fmt.Sprint("nothing answers on port ", s.Port)) {
		t.Errorf("without a listener: %q", problem)
	}
}
