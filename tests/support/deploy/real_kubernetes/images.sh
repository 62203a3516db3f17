# Builds the images, and gives the shell the image's raftkv.
containerfile=cluster-configs/container/Containerfile
build() { docker build --network none --provenance=false --output type=image,compression=uncompressed "$@"; }

mapfile -t bases < <(awk '$1 == "FROM" { print $2 }' $containerfile)
docker import /base.tar "${bases[1]}"
build -t "${bases[0]}" -f - /wheels <<END
FROM ${bases[1]}
COPY . /wheels
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
END

build -t pause:local - <<END
FROM ${bases[1]}
ENTRYPOINT ["catatonit", "-P"]
END

build -t your-application:1 -t registry.example.net/your-application:1 - <<END
FROM ${bases[0]}
RUN python -m pip install redis
USER 10002:10002
CMD ["catatonit", "-P"]
END

# refresh.sh starts from raftkv:built, and moves the other tags.
version=$(grep -oP '^__version__\b.*"\K\d+\.\d+\.\d+' raftkv/__init__.py)
build -f $containerfile --build-arg RAFTKV_COMPILE=0 \
    -t raftkv:built -t raftkv:local -t "registry.example.net/raftkv:$version" .

container=$(docker create raftkv:built)
docker cp "$container:/opt/raftkv" /opt
docker rm "$container"
ln -s /opt/raftkv/bin/raftkv /usr/local/bin
