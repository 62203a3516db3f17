# Replaces the package, in the shell's raftkv and in the image, by that of the checkout.
package=$(echo /opt/raftkv/lib/python3.*/site-packages/raftkv)
rsync -r --checksum --delete --exclude __pycache__ --exclude /admin/dashboard raftkv/ "$package"
python3 -m compileall -q "$package"

mapfile -t tags < <(docker images --format '--tag={{.Repository}}:{{.Tag}}' | grep /raftkv:)
docker build --network none --provenance=false --output type=image,compression=uncompressed \
    -t raftkv:local "${tags[@]}" -f - "$package" <<END
FROM raftkv:built
USER 0
RUN rm -r $package
COPY . $package
USER $(docker inspect --format '{{.Config.User}}' raftkv:built)
END
