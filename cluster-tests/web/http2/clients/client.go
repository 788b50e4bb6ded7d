// The default client of Go's net/http.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"sync"
)

var sizes = []int{0, 1, 16_384, 65_537, 400_000}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func content(size int) []byte {
	data := make([]byte, size)
	for at := range data {
		data[at] = byte((size + at) % 251)
	}
	return data
}

func send(ctx context.Context, path string, upload []byte) (io.ReadCloser, error) {
	method := http.MethodGet
	if upload != nil {
		method = http.MethodPost
	}
	request := must(http.NewRequestWithContext(ctx, method, os.Args[1]+path, bytes.NewReader(upload)))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		log.Fatalf("%s: status %s", path, response.Status)
	}
	return response.Body, nil
}

func fetch(path string, upload []byte) []byte {
	body := must(send(context.Background(), path, upload))
	defer body.Close()
	return must(io.ReadAll(body))
}

func verify(group *sync.WaitGroup, path string, size int, upload []byte) {
	group.Add(1)
	go func() {
		defer group.Done()
		if !bytes.Equal(fetch(path, upload), content(size)) {
			log.Fatalf("%s: wrong content of %d bytes", path, size)
		}
	}()
}

func cancelTransfers() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		download := must(send(ctx, "/endless", nil))
		defer download.Close()
		must(download.Read(make([]byte, 1)))
		cancel()
	}()
	if _, err := send(ctx, "/ignored", content(1_000_000)); !errors.Is(err, context.Canceled) {
		log.Fatalf("/ignored: %v", err)
	}
}

func main() {
	fetch("/round", nil)
	var held sync.WaitGroup
	verify(&held, "/held", 600_000, content(600_000))
	for string(fetch("/round", nil)) == "next" {
		var round sync.WaitGroup
		for _, size := range sizes {
			verify(&round, fmt.Sprint("/data?", size), size, nil)
			verify(&round, "/echo", size, content(size))
		}
		cancelTransfers()
		round.Wait()
	}
	held.Wait()
}
