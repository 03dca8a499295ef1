// Package azure is the tier.Store for Azure Blob Storage. Objects are block blobs, and their versions are ETags.
//
// Uploads are streamed from the segment file, so their memory use does not depend on their size. Credentials come from
// the standard Azure sources; see newClient. No error contains a secret.
package azure

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/streaming"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/bloberror"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blockblob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// BlockSize is the size of a block of a large upload, and the limit of an upload in one request.
	BlockSize = 64 << 20
	// parallelDeletes lets the deletion of tier.MaxDeleteKeys blobs, one request each, finish within a few seconds.
	parallelDeletes = 16
	// idleConnections covers a broker's concurrent requests, so that they need no new TLS handshakes.
	idleConnections = 128
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Options locate a container. Container is required. So is an account, an endpoint or a connection string in the
// environment.
type Options struct {
	Container string
	// Prefix is prepended to all keys. Leading and trailing slashes are ignored.
	Prefix string
	// Account is the name of the storage account. The default is AZURE_STORAGE_ACCOUNT.
	Account string
	// Endpoint is the URL of the account's blob service. The default is https://ACCOUNT.blob.core.windows.net.
	Endpoint string
}

// Store implements tier.VersionedStore.
type Store struct {
	client            *container.Client
	container, prefix string
}

// New returns a Store. It sends no request, and fails only if an option or an environment variable is malformed or
// missing.
func New(o Options) (*Store, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.MaxIdleConns, transport.MaxIdleConnsPerHost = idleConnections, idleConnections
	transport.DisableCompression = true
	return newStore(o, &http.Client{Transport: transport})
}

func newStore(o Options, httpClient *http.Client) (*Store, error) {
	client, err := newClient(o, httpClient)
	if err != nil {
		return nil, err
	}
	s := &Store{client: client, container: o.Container}
	if prefix := strings.Trim(o.Prefix, "/"); prefix != "" {
		s.prefix = prefix + "/"
	}
	return s, nil
}

func (s *Store) blob(key string) *blockblob.Client {
	return s.client.NewBlockBlobClient(s.prefix + key)
}

// block is the part of a body that one request uploads.
type block struct {
	content *lockedReader
	md5     blob.TransferValidationTypeMD5
}

// lockedReader is the body of a request that may be retried. If the server responds before it has read the body, the SDK
// rewinds the body while net/http may still be reading it. A late read can only make the retry fail, because Azure verifies
// the length and the MD5.
type lockedReader struct {
	mu      sync.Mutex
	section *io.SectionReader
}

func (r *lockedReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.section.Read(p)
}

func (r *lockedReader) Seek(offset int64, whence int) (int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.section.Seek(offset, whence)
}

// split reads body once, and returns at least one block. Azure cannot verify a CRC32C, so it gets the MD5 of each
// block, computed from the same read that is compared with body.CRC32C.
func split(ctx context.Context, body tier.Body) ([]block, error) {
	var blocks []block
	whole := crc32.New(castagnoli)
	buffer := make([]byte, min(body.Size+1, 256<<10))
	for position := int64(0); position < body.Size || len(blocks) == 0; position += BlockSize {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		size, sum := min(BlockSize, body.Size-position), md5.New()
		_, err := io.CopyBuffer(io.MultiWriter(whole, sum), io.NewSectionReader(body, position, size), buffer)
		if err != nil {
			return nil, fmt.Errorf("read the upload: %w", err)
		}
		content := &lockedReader{section: io.NewSectionReader(body, position, size)}
		blocks = append(blocks, block{content, sum.Sum(nil)})
	}
	if whole.Sum32() != body.CRC32C {
		return nil, fmt.Errorf("the data has checksum %08x, want %08x", whole.Sum32(), body.CRC32C)
	}
	return blocks, nil
}

// Put implements tier.Store.
func (s *Store) Put(ctx context.Context, key string, body tier.Body) error {
	blocks, err := split(ctx, body)
	if err != nil {
		return err
	}
	if len(blocks) > 1 {
		return s.explain(s.putBlocks(ctx, key, blocks))
	}
	_, err = s.blob(key).Upload(ctx, streaming.NopCloser(blocks[0].content),
		&blockblob.UploadOptions{TransactionalValidation: blocks[0].md5})
	return s.explain(err)
}

// putBlocks uploads the blocks and then commits them. After a failure, Azure discards the blocks within a week.
func (s *Store) putBlocks(ctx context.Context, key string, blocks []block) error {
	// All uploads of one key share the block IDs. Without a random part, one could commit the blocks of another.
	upload := rand.Text()
	target := s.blob(key)
	var ids []string
	for i, b := range blocks {
		id := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "%s-%05d", upload, i))
		_, err := target.StageBlock(ctx, id, streaming.NopCloser(b.content),
			&blockblob.StageBlockOptions{TransactionalValidation: b.md5})
		if err != nil {
			return err
		}
		ids = append(ids, id)
	}
	_, err := target.CommitBlockList(ctx, ids, nil)
	return err
}

// PutIf implements tier.Store.
func (s *Store) PutIf(ctx context.Context, key string, data []byte, expected tier.Version) (tier.Version, error) {
	condition := &blob.ModifiedAccessConditions{IfMatch: new(azcore.ETag(expected))}
	if expected == tier.Absent {
		condition = &blob.ModifiedAccessConditions{IfNoneMatch: new(azcore.ETagAny)}
	}
	// After a lost response, a retry would conflict with the first attempt.
	ctx = policy.WithRetryOptions(ctx, policy.RetryOptions{MaxRetries: -1})
	sum := md5.Sum(data)
	response, err := s.blob(key).Upload(ctx, streaming.NopCloser(bytes.NewReader(data)), &blockblob.UploadOptions{
		TransactionalValidation: blob.TransferValidationTypeMD5(sum[:]),
		AccessConditions:        &blob.AccessConditions{ModifiedAccessConditions: condition},
	})
	if bloberror.HasCode(err, bloberror.ConditionNotMet, bloberror.BlobAlreadyExists, bloberror.BlobNotFound) {
		return tier.Absent, tier.ErrConflict
	}
	if err != nil {
		return tier.Absent, s.explain(err)
	}
	return versionOf(response.ETag)
}

func versionOf(etag *azcore.ETag) (tier.Version, error) {
	if etag == nil || *etag == "" {
		return tier.Absent, errors.New("the response has no ETag; " + checkEndpoint)
	}
	return tier.Version(*etag), nil
}

// Get implements tier.Store.
func (s *Store) Get(ctx context.Context, key string) ([]byte, tier.Version, error) {
	response, err := s.blob(key).DownloadStream(ctx, nil)
	if err != nil {
		return nil, tier.Absent, s.explain(err)
	}
	defer response.Body.Close()
	version, err := versionOf(response.ETag)
	switch {
	case err != nil:
		return nil, tier.Absent, err
	case response.ContentLength == nil:
		return nil, tier.Absent, errors.New("the response has no Content-Length; " + checkEndpoint)
	case *response.ContentLength > tier.MaxDocumentBytes:
		return nil, tier.Absent, tier.ErrTooLarge
	}
	data, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, tier.Absent, s.explain(err)
	}
	return data, version, nil
}

// GetRange implements tier.Store.
func (s *Store) GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error) {
	response, err := s.blob(key).DownloadStream(ctx,
		&blob.DownloadStreamOptions{Range: blob.HTTPRange{Offset: position, Count: length}})
	if statusOf(err) == http.StatusRequestedRangeNotSatisfiable {
		return http.NoBody, nil // the caller reports a short object as corrupt
	}
	if err != nil {
		return nil, s.explain(err)
	}
	return response.Body, nil
}

// Version implements tier.VersionedStore.
func (s *Store) Version(ctx context.Context, key string) (tier.Version, error) {
	response, err := s.blob(key).GetProperties(ctx, nil)
	if err != nil {
		return tier.Absent, s.explain(err)
	}
	return versionOf(response.ETag)
}

// List implements tier.Store.
func (s *Store) List(ctx context.Context, prefix string, visit func(tier.Object) error) error {
	pages := s.client.NewListBlobsFlatPager(&container.ListBlobsFlatOptions{Prefix: new(s.prefix + prefix)})
	for pages.More() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return s.explain(err)
		}
		if page.Segment == nil {
			// Another server has responded with status 200. That must not look like an empty store.
			return errNoListing
		}
		for _, item := range page.Segment.BlobItems {
			properties := item.Properties
			if item.Name == nil || properties == nil || properties.ContentLength == nil || properties.LastModified == nil {
				return errNoListing
			}
			// An account with a hierarchical namespace lists its directories too, and tools create placeholders.
			isDirectory := properties.ResourceType != nil && *properties.ResourceType == "directory"
			if isDirectory || strings.HasSuffix(*item.Name, "/") {
				continue
			}
			key := strings.TrimPrefix(*item.Name, s.prefix)
			err := visit(tier.Object{Key: key, Size: *properties.ContentLength, Modified: *properties.LastModified})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// Delete implements tier.Store. It also deletes the snapshots of a blob, without which Azure would keep the blob.
func (s *Store) Delete(ctx context.Context, keys []string) error {
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(parallelDeletes)
	for _, key := range keys {
		requests.Go(func() error {
			_, err := s.blob(key).Delete(ctx,
				&blob.DeleteOptions{DeleteSnapshots: new(blob.DeleteSnapshotsOptionTypeInclude)})
			if err == nil || bloberror.HasCode(err, bloberror.BlobNotFound) {
				return nil
			}
			return fmt.Errorf("delete %s: %w", key, s.explain(err))
		})
	}
	return requests.Wait()
}
