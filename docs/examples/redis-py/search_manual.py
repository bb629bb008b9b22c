"""Semantic search over Carousel's manual. See docs/develop/search.md.

    pip install redis numpy onnxruntime "tokenizers<1" huggingface-hub
    python search_manual.py --port 6379 "How do I undo a mistaken FLUSHALL?"

The first run downloads the model.
"""

import argparse
import re
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import onnxruntime  # type: ignore[import-not-found]
import redis
from huggingface_hub import hf_hub_download  # type: ignore[import-not-found]
from redis.commands.search.query import Query
from tokenizers import Tokenizer  # type: ignore[import-not-found]

MANUAL = Path(__file__).resolve().parents[2]
#: sentence-transformers/all-MiniLM-L6-v2 in the ONNX format, which runs without PyTorch.
MODEL = "Xenova/all-MiniLM-L6-v2"
DEFINITION = """PREFIX 1 manual: SCHEMA page TAG text TEXT
    embedding VECTOR HNSW 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE"""


def passages() -> Iterator[tuple[str, str]]:
    """Each paragraph with its page. It begins with its headings, which say what it is about."""
    for path in sorted(set(MANUAL.glob("*/*.md")) - set(MANUAL.glob("decisions/*"))):
        title = heading = ""
        for paragraph in re.split(r"\n\n+", path.read_text()):
            if paragraph.startswith("#"):
                heading = paragraph.lstrip("# ")
                title = title or heading
            elif paragraph[:1].isalpha():
                yield path.name, f"{title}, {heading}: {' '.join(paragraph.split())}"


class Model:
    def __init__(self) -> None:
        self.session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
        self.tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))

    def embed(self, text: str) -> bytes:
        """The mean of the vectors of the first 128 tokens, without padding."""
        tokens = self.tokenizer.encode(text)
        ids = np.array(tokens.ids, dtype=np.int64)[np.array(tokens.attention_mask) == 1][np.newaxis]
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        return bytes(self.session.run(None, inputs)[0][0].mean(axis=0).astype(np.float32))


def main() -> None:
    parser = argparse.ArgumentParser(description="Finds the passages of the manual that answer a question.")
    parser.add_argument("--port", type=int, default=6379, help="a lone node's port, or a proxy port")
    parser.add_argument("question")
    options = parser.parse_args()
    client, model = redis.Redis(port=options.port, protocol=2), Model()

    if b"manual" not in client.execute_command("FT._LIST"):  # type: ignore[no-untyped-call]
        pipeline = client.pipeline(transaction=False)
        for number, (page, text) in enumerate(passages()):
            pipeline.hset(f"manual:{number}", mapping={"page": page, "text": text, "embedding": model.embed(text)})
        pipeline.execute_command("FT.CREATE", "manual", *DEFINITION.split())  # type: ignore[no-untyped-call]
        pipeline.execute()

    query = Query("*=>[KNN 3 @embedding $question AS distance]").return_fields("page", "text", "distance")
    for passage in client.ft("manual").search(query, {"question": model.embed(options.question)}).docs:
        print(f"{passage.page} ({float(passage.distance):.2f})\n    {passage.text[:200]}")


if __name__ == "__main__":
    main()
