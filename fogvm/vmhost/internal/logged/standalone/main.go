// Command standalone serves a disk as a shim without standbys does, for benchmarks. It runs until it is killed.
//
//	standalone SOCKET DISK
package main

import (
	"log"
	"net"
	"os"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: standalone SOCKET DISK")
	}
	log.Fatal(serve(os.Args[1], os.Args[2]))
}

func serve(socket, disk string) error {
	const origin, member = 1, 1
	c, err := disklog.Create(disklog.Files{FS: disklog.OS, Dir: disk + ".log", Disks: [disklog.Disks]string{logged.Root: disk}}, origin, member, true)
	if err != nil {
		return err
	}
	alone := copyrules.FirstRecord(origin, copyrules.Member{ID: member}, copyrules.Sync)
	writes, err := c.Lead(copyrules.Rule{Epoch: alone.Epoch, Chosen: alone})
	if err != nil {
		return err
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	for disks := logged.Attached(nil, writes); ; {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			if err := disks.ServeNBD(conn, logged.Root); err != nil {
				log.Print(err)
			}
		}()
	}
}
