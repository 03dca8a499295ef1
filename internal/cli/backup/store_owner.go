package backup

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"github.com/stelelog/stele/internal/base/vfs"
)

// storeFS returns the file system through which a command accesses a store in a directory. Only the brokers' user and root can
// write there. What root creates must belong to the brokers' user too, or the brokers could not read it after a restore.
func storeFS() vfs.FS {
	if os.Geteuid() != 0 {
		return vfs.OS()
	}
	return ownerKeepingFS{vfs.OS()}
}

// ownerKeepingFS gives each file and directory that it creates to the owner of the parent directory.
type ownerKeepingFS struct{ vfs.FS }

func (o ownerKeepingFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	if flag&os.O_CREATE != 0 {
		defer inheritOwnerIfNew(name)()
	}
	return o.FS.OpenFile(name, flag, perm)
}

func (o ownerKeepingFS) MkdirAll(name string, perm os.FileMode) error {
	defer inheritOwnerIfNew(name)() // a store creates one level at a time
	return o.FS.MkdirAll(name, perm)
}

func (o ownerKeepingFS) Lock(name string) (io.Closer, error) {
	defer inheritOwnerIfNew(name)()
	return o.FS.Lock(name)
}

// inheritOwnerIfNew returns the function to call after name may have been created.
func inheritOwnerIfNew(name string) func() {
	_, err := os.Lstat(name)
	isNew := errors.Is(err, os.ErrNotExist)
	return func() {
		parent, err := os.Stat(filepath.Dir(name))
		if !isNew || err != nil {
			return
		}
		owner := parent.Sys().(*syscall.Stat_t)
		// A network file system that maps all users to one rejects this, and does not need it.
		_ = os.Lchown(name, int(owner.Uid), int(owner.Gid))
	}
}
