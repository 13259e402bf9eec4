package checkpoints

import (
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// DescribeReason tells why a checkpoint was made. A release and its undo leave one each, so it adds which of the two
// releases wrote the data.
func DescribeReason(i api.Instance, d client.NodeDisk) string {
	switch {
	case !d.BeforeRelease || d.Pack == "":
		return d.Reason
	case d.Pack == appinfo.ServingPack(i):
		return d.Reason + "; has the data that the present pack left"
	case d.Pack == i.Pack:
		return d.Reason + "; has the data that the undone release left"
	}
	return d.Reason + "; has the data that pack " + phrase.ShortCID(d.Pack) + " left"
}
