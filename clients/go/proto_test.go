package cribwork

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"cribwork.invalid/cribwork.git/clients/go/proto/coordinatorpb"
	"cribwork.invalid/cribwork.git/clients/go/proto/feedpb"
)

var protoFiles = []protoreflect.FileDescriptor{
	coordinatorpb.File_cribwork_coordinator_proto, feedpb.File_cribwork_feed_proto,
}

func TestProtoFilesAreThoseOfTheServer(t *testing.T) {
	if _, err := os.Stat("../../proto"); errors.Is(err, os.ErrNotExist) {
		t.Skip("the originals are in Cribwork's repository, outside this module")
	}
	for _, file := range protoFiles {
		original := must(os.ReadFile("../../proto/" + file.Path()))
		if !bytes.Equal(must(os.ReadFile("proto/"+file.Path())), original) {
			t.Errorf("%s differs; run proto/generate.sh", file.Path())
		}
	}
}

func TestGeneratedCodeHasTheFieldsOfTheProtoFiles(t *testing.T) {
	field := regexp.MustCompile(`(?m)^ +(?:repeated |optional )?\w+ (\w+ = \d+);`)
	for _, file := range protoFiles {
		var declared, generated []string
		for _, match := range field.FindAllSubmatch(must(os.ReadFile("proto/"+file.Path())), -1) {
			declared = append(declared, string(match[1]))
		}
		for i := range file.Messages().Len() {
			fields := file.Messages().Get(i).Fields()
			for j := range fields.Len() {
				f := fields.Get(j)
				generated = append(generated, fmt.Sprintf("%s = %d", f.Name(), f.Number()))
			}
		}
		if !slices.Equal(declared, generated) {
			t.Errorf("the code of %s is out of date; run proto/generate.sh", file.Path())
		}
	}
}
